package main

import (
	"context"
	"fmt"
	"slices"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
	"go.mongodb.org/mongo-driver/v2/mongo/readpref"

	"pliantdb/bench/peers/internal/mongoclient"
)

// mongoDB writes and commits with w: majority and j: true. The remaining differences favor MongoDB:
//   - It has one shard per three servers, and shards the orders by customer.
//   - Reads go to any member with read concern majority, which is neither linearizable nor a snapshot across shards.
//   - A reference is checked by a read, which does not prevent a concurrent delete of the parent.
type mongoDB struct{ *mongo.Database }

var ctx = context.Background()

func connectMongoDB(urls []string, readsSecondaries bool) ([]shop, error) {
	reads := options.Client()
	if readsSecondaries {
		reads.SetReadPreference(readpref.Nearest()).SetReadConcern(readconcern.Majority())
	}
	var routers []shop
	for _, url := range urls {
		client, err := mongoclient.Connect(url, clientsPerNode, reads)
		if err != nil {
			return nil, err
		}
		routers = append(routers, mongoDB{client.Database(*database)})
	}
	return slices.Repeat(routers, clientsPerNode), nil
}

func (db mongoDB) administer(command bson.D) error {
	if err := db.Client().Database("admin").RunCommand(ctx, command).Err(); err != nil {
		return fmt.Errorf("%v: %w", command, err)
	}
	return nil
}

func (db mongoDB) addShards(shards []string) error {
	for _, shard := range shards {
		if err := db.administer(bson.D{{Key: "addShard", Value: shard}}); err != nil {
			return err
		}
	}
	return nil
}

// createSchema shards orders by customer, and the other collections by ID. Hashed keys spread an empty collection over
// all shards. The secondary indexes are those of PliantDB, which also indexes each reference.
func (db mongoDB) createSchema() error {
	for name, key := range map[string]string{"customers": "_id", "emails": "_id", "products": "_id", "notes": "_id", "orders": "customer"} {
		err := db.administer(bson.D{{Key: "shardCollection", Value: db.Name() + "." + name}, {Key: "key", Value: bson.M{key: "hashed"}}})
		if err != nil {
			return err
		}
	}
	for name, indexes := range map[string][]mongo.IndexModel{
		"customers": {{Keys: bson.M{"email": 1}}},
		"orders":    {{Keys: bson.D{{Key: "customer", Value: 1}, {Key: "placed", Value: 1}}}, {Keys: bson.M{"product": 1}}},
	} {
		if _, err := db.Collection(name).Indexes().CreateMany(ctx, indexes); err != nil {
			return err
		}
	}
	return nil
}

func (db mongoDB) load(collection string, docs []document) error {
	_, err := db.Collection(collection).InsertMany(ctx, docs, options.InsertMany().SetOrdered(false))
	if err != nil || collection != "customers" {
		return err
	}
	emails := make([]document, len(docs))
	for i, doc := range docs {
		emails[i] = document{ID: doc.Email}
	}
	return db.load("emails", emails)
}

func (db mongoDB) count(collection string) (int, error) {
	count, err := db.Collection(collection).CountDocuments(ctx, bson.M{})
	return int(count), err
}

// get reads one shard.
func (db mongoDB) get(collection, id string) (doc document, err error) {
	err = db.Collection(collection).FindOne(ctx, bson.M{"_id": id}).Decode(&doc)
	return doc, err
}

// putNote is an upsert on one shard.
func (db mongoDB) putNote(doc document) error {
	_, err := db.Collection("notes").ReplaceOne(ctx, bson.M{"_id": doc.ID}, doc, options.Replace().SetUpsert(true))
	return err
}

// byEmail is one request, which mongos broadcasts to each shard's index.
func (db mongoDB) byEmail(email string) ([]document, error) {
	return readAll(db.Collection("customers").Find(ctx, bson.M{"email": email}))
}

// history reads the orders from one shard, and then all their products in one request. A $lookup into a sharded
// collection would send one query per order.
func (db mongoDB) history(customer string) ([]document, error) {
	newest := options.Find().SetSort(bson.M{"placed": -1}).SetLimit(10)
	orders, err := readAll(db.Collection("orders").Find(ctx, bson.M{"customer": customer}, newest))
	if err != nil {
		return nil, err
	}
	ids := make([]string, len(orders))
	for i, order := range orders {
		ids[i] = order.Product
	}
	items, err := readAll(db.Collection("products").Find(ctx, bson.M{"_id": bson.M{"$in": ids}}))
	for i, id := range ids {
		if at := slices.IndexFunc(items, func(item document) bool { return item.ID == id }); at >= 0 {
			orders[i].Item = &items[at]
		}
	}
	return orders, err
}

// signUp inserts the customer and reserves the email as an ID in another collection, in one transaction. A unique index
// is not possible, because it must start with the shard key.
func (db mongoDB) signUp(email string) error {
	return db.transact(func(ctx context.Context) error {
		if err := db.insert(ctx, "emails", document{ID: email}); err != nil {
			return err
		}
		return db.insert(ctx, "customers", document{ID: bson.NewObjectID().Hex(), Email: email})
	})
}

// buy reads the customer. One transaction then decrements the stock and inserts the order.
func (db mongoDB) buy(customer, product string) error {
	if _, err := db.get("customers", customer); err != nil {
		return err
	}
	return db.transact(func(ctx context.Context) error {
		inStock := bson.M{"_id": product, "stock": bson.M{"$gt": 0}}
		result, err := db.Collection("products").UpdateOne(ctx, inStock, bson.M{"$inc": bson.M{"stock": -1}})
		if err != nil {
			return err
		}
		if result.ModifiedCount != 1 {
			return fmt.Errorf("%w: product %s is out of stock", errWrongResult, product)
		}
		return db.insert(ctx, "orders", document{ID: bson.NewObjectID().Hex(), Customer: customer, Product: product})
	})
}

// transact lets the driver retry write conflicts, so they count as latency and not as failures.
func (db mongoDB) transact(steps func(context.Context) error) error {
	session, err := db.Client().StartSession()
	if err != nil {
		return err
	}
	defer session.EndSession(ctx)
	onPrimary := options.Transaction().SetReadPreference(readpref.Primary()).SetReadConcern(readconcern.Local())
	_, err = session.WithTransaction(ctx, func(ctx context.Context) (any, error) { return nil, steps(ctx) }, onPrimary)
	return err
}

func (db mongoDB) insert(ctx context.Context, collection string, doc document) error {
	_, err := db.Collection(collection).InsertOne(ctx, doc)
	return err
}

func readAll(cursor *mongo.Cursor, err error) ([]document, error) {
	var docs []document
	if err == nil {
		err = cursor.All(ctx, &docs)
	}
	return docs, err
}
