version: 1
collections:
  accounts:
    fields:
      balance: {type: integer, required: true}
endpoints:
  deposit:
    function: deposit
    timeout: 1m
    parameters:
      account: {type: string, required: true}
      amount: {type: integer, required: true}
      seconds: {type: integer, default: 0, minimum: 0, maximum: 50}
  balance:
    parameters:
      account: {type: string, required: true}
    from: accounts
    where: doc.id == params.account
    cache: 1h
  total:
    from: accounts
    aggregate: {accounts: count(), total: sum(balance)}
    fallback: {scan: {maxDocuments: 1000000}}
    queued: true
