version: 1
collections:
  customers:
    fields:
      name: {type: string}
      email: {type: string}
    indexes:
    - fields: [email]
      unique: true
  products:
    fields:
      name: {type: string}
      stock: {type: integer}
  orders:
    fields:
      customer: {type: string, references: customers}
      product: {type: string, references: products}
      placed: {type: integer}
    indexes:
    - fields: [customer, placed]
    relations:
      item: {collection: products, field: product}
  # For plain puts.
  notes:
    fields:
      name: {type: string}
endpoints:
  by_email:
    parameters:
      email: {type: string, required: true}
    from: customers
    where: doc.email == params.email
  history:
    parameters:
      customer: {type: string, required: true}
    from: orders
    where: doc.customer == params.customer
    sort: [-placed]
    limit: 10
    include: [item]
  sign_up:
    parameters:
      email: {type: string, required: true}
    write:
    - insert: customers
      set: {email: params.email}
  buy:
    parameters:
      customer: {type: string, required: true}
      product: {type: string, required: true}
    write:
    - update: products
      where: doc.id == params.product && doc.stock > 0
      set: {stock: doc.stock - 1}
      required: true
    - insert: orders
      set: {customer: params.customer, product: params.product, placed: '0'}
