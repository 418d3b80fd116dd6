package main

import (
	"context"
	"strings"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"pliantdb/bench/peers/internal/mongoclient"
)

type mongoDB struct{ documents *mongo.Collection }

func connectMongoDB(url, name string, isSlow bool) (database, error) {
	client, err := mongoclient.Connect(url, maxInFlight, options.Client().SetDialer(dialer{isSlow}))
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	return mongoDB{client.Database(name).Collection("documents")}, client.Ping(ctx, nil)
}

// The first write creates the database.
func (mongoDB) create(context.Context) error { return nil }

func (db mongoDB) find(ctx context.Context, filter bson.M, settings *options.FindOptionsBuilder) error {
	cursor, err := db.documents.Find(ctx, filter, settings)
	if err != nil {
		return err
	}
	return cursor.All(ctx, &[]bson.Raw{})
}

func (db mongoDB) insert(ctx context.Context, docs []document) error {
	_, err := db.documents.InsertMany(ctx, docs)
	return err
}

func (db mongoDB) overwrite(ctx context.Context, doc document) error {
	// MongoDB skips a write that changes nothing.
	changed := withoutID(doc)
	changed["revision"] = time.Now().UnixNano()
	_, err := db.documents.ReplaceOne(ctx, bson.M{"_id": doc["_id"]}, changed, options.Replace().SetUpsert(true))
	return err
}

func (db mongoDB) get(ctx context.Context, id string) error {
	return db.documents.FindOne(ctx, bson.M{"_id": id}).Err()
}

func (db mongoDB) getMany(ctx context.Context, ids []string) error {
	return db.find(ctx, bson.M{"_id": bson.M{"$in": ids}}, options.Find())
}

func (db mongoDB) list(ctx context.Context, limit int) error {
	return db.find(ctx, bson.M{}, options.Find().SetSort(bson.M{"_id": 1}).SetLimit(int64(limit)))
}

func (db mongoDB) findNumber(ctx context.Context, number int) error {
	return db.find(ctx, bson.M{"number": number}, options.Find())
}

func (db mongoDB) page(ctx context.Context) error { return db.list(ctx, 100) }

func (db mongoDB) findExpanding(ctx context.Context) error {
	replaced := bson.M{"$replaceAll": bson.M{"input": "$text", "find": "a", "replacement": strings.Repeat("b", 250)}}
	return db.find(ctx, bson.M{"$expr": bson.M{"$eq": bson.A{bson.M{"$strLenCP": replaced}, 0}}}, options.Find())
}

func (db mongoDB) findIntersecting(ctx context.Context) error {
	found := bson.M{"$map": bson.M{"input": "$a", "in": bson.M{"$in": bson.A{"$$this", "$b"}}}}
	return db.find(ctx, bson.M{"$expr": bson.M{"$anyElementTrue": bson.A{found}}}, options.Find())
}

func (db mongoDB) setIndex(ctx context.Context, exists, unique bool) error {
	if !exists {
		return db.documents.Indexes().DropAll(ctx)
	}
	index := mongo.IndexModel{Keys: bson.M{"number": 1}, Options: options.Index().SetUnique(unique)}
	_, err := db.documents.Indexes().CreateOne(ctx, index)
	return err
}

func (db mongoDB) deleteBelow(ctx context.Context, number int) error {
	_, err := db.documents.DeleteMany(ctx, bson.M{"number": bson.M{"$lt": number}})
	return err
}

func (db mongoDB) takeFirst(ctx context.Context) error {
	return db.find(ctx, bson.M{"number": bson.M{"$gte": 0}}, options.Find().SetSort(bson.M{"number": 1}).SetLimit(1))
}

func (db mongoDB) leader(ctx context.Context) (string, error) {
	var hello struct{ Primary string }
	err := db.documents.Database().RunCommand(ctx, bson.M{"hello": 1}).Decode(&hello)
	return hello.Primary, err
}
