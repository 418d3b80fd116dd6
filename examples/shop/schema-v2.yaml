version: 2
migration:
  steps:
    customers:
      - {rename: name, to: company}
      - {drop: fax}
  confirmed: false
collections:
  customers:
    fields:
      company: {type: string, required: true, minLength: 1}
      country: {type: string, required: true}
      city: {type: string}
      postalCode: {type: string}
    indexes: [{fields: [country, company]}]
    relations:
      orders: {collection: orders, foreignField: customer}
  products:
    fields:
      title: {type: string, required: true}
      price: {type: number, required: true, minimum: 0}
      stock: {type: integer, required: true, minimum: 0}
    indexes: [{fields: [title], unique: true}]
  orders:
    fields:
      customer: {type: string, required: true, references: customers, onDelete: Restrict}
      placed: {type: timestamp, required: true}
      status: {type: string, enum: [open, shipped], default: open}
      freight: {type: number, default: 0}
    indexes: [{fields: [status, placed]}]
    relations:
      lines: {collection: lines, foreignField: order}
      products: {collection: products, through: {collection: lines, field: order, foreignField: product}}
  lines:
    fields:
      order: {type: string, required: true, references: orders, onDelete: Cascade}
      product: {type: string, required: true, references: products}
      quantity: {type: integer, required: true, minimum: 1}
    relations:
      item: {collection: products, field: product}

endpoints:
  get_user:
    description: The customers of one country, with their last two orders.
    parameters: {country: {type: string, required: true}}
    from: customers
    where: doc.country == params.country
    sort: [company]
    include:
      - {relation: orders, sort: [-placed], limit: 2, select: [placed, status]}
    limit: 50
  get_order:
    path: /orders/{id}
    parameters: {id: {type: string, required: true}}
    from: orders
    where: doc.id == params.id
    include: [lines.item]
  open_orders:
    parameters: {since: {type: timestamp}}
    from: orders
    where: doc.status == 'open' && (params.since == null || doc.placed >= params.since)
    sort: [placed]
    include: [{relation: products, select: [title]}]
  freight_by_customer:
    from: orders
    groupBy: [customer]
    aggregate: {orders: count(), total: sum(freight)}
    sort: [-total]
    fallback: {scan: {maxDocuments: 100000}}
  add_customer:
    parameters:
      company: {type: string, required: true}
      country: {type: string, required: true}
    write:
      - insert: customers
        set: {company: params.company, country: params.country}
  place_order:
    parameters:
      customer: {type: string, required: true}
      product: {type: string, required: true}
      quantity: {type: integer, default: 1, minimum: 1}
    write:
      - insert: orders
        as: order
        set: {customer: params.customer, placed: now}
      - insert: lines
        set: {order: ids.order, product: params.product, quantity: params.quantity}
      - update: products
        where: doc.id == params.product && doc.stock >= params.quantity
        set: {stock: doc.stock - params.quantity}
        required: true
