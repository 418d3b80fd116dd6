# Clients choose the ids, so that the checks can identify the effect of a call that got no response.
# A review gets a generated id, and is identified by its name.
version: 1
collections:
  customers:
    fields:
      email: {type: string}
    indexes:
    - fields: [email]
      unique: true
  products:
    fields:
      name: {type: string}
      stock: {type: integer}
    relations:
      orders: {collection: orders, foreignField: product}
  orders:
    fields:
      customer: {type: string, references: customers}
      product: {type: string, references: products}
      placed: {type: integer}
      gift: {type: boolean}
    indexes:
    - fields: [customer, placed]
    relations:
      item: {collection: products, field: product}
      buyer: {collection: customers, field: customer}
  reviews:
    fields:
      customer: {type: string}
      name: {type: string}
    indexes:
    - fields: [customer, name]
      unique: true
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
    include: [item, buyer]
  inventory:
    parameters:
      product: {type: string, required: true}
    from: products
    where: doc.id == params.product
    include: [orders.buyer]
  reviews:
    parameters:
      customer: {type: string, required: true}
    from: reviews
    where: doc.customer == params.customer
    sort: [name]
  review:
    parameters:
      customer: {type: string, required: true}
      name: {type: string, required: true}
    write:
    - insert: reviews
      set: {customer: params.customer, name: params.name}
  sign_up:
    parameters:
      customer: {type: string, required: true}
      email: {type: string, required: true}
    write:
    - insert: customers
      id: params.customer
      set: {email: params.email}
  buy:
    parameters:
      order: {type: string, required: true}
      customer: {type: string, required: true}
      product: {type: string, required: true}
      placed: {type: integer, required: true}
    write:
    - update: products
      where: doc.id == params.product && doc.stock > 0
      set: {stock: doc.stock - 1}
      required: true
    - insert: orders
      id: params.order
      set: {customer: params.customer, product: params.product, placed: params.placed}
