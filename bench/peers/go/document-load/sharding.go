package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

const (
	namespace      = databaseName + "." + collectionName
	balanceTimeout = 30 * time.Minute
	pollInterval   = 500 * time.Millisecond
)

// addShard adds a replica set to the cluster of the mongos at url, and returns the admin database.
func addShard(ctx context.Context, url, shard string) (*mongo.Database, error) {
	client, err := mongo.Connect(options.Client().ApplyURI(url))
	if err != nil {
		return nil, err
	}
	admin := client.Database("admin")
	if err := admin.RunCommand(ctx, bson.M{"addShard": shard}).Err(); err != nil {
		return nil, fmt.Errorf("addShard %s: %w", shard, err)
	}
	return admin, nil
}

// shardCollection adds the first shard, and shards the collection by ranges of its ID. That is MongoDB's best case: a
// hashed key would need a second index, and a migration would read its documents in random order.
func shardCollection(url, shard string) error {
	ctx, cancel := context.WithTimeout(context.Background(), initiateTimeout)
	defer cancel()
	admin, err := addShard(ctx, url, shard)
	if err != nil {
		return err
	}
	return admin.RunCommand(ctx, bson.D{{Key: "shardCollection", Value: namespace}, {Key: "key", Value: bson.M{"_id": 1}}}).Err()
}

// shardEvenly adds all shards, gives each an equal range of the IDs that bulk-fill writes, and stops the balancer. No
// migration then competes with a dump or a restore.
func shardEvenly(url string, shards []string, documents int) error {
	if len(shards) < 2 {
		return fmt.Errorf("-shard lists %d replica sets: shard-evenly needs at least two", len(shards))
	}
	if err := shardCollection(url, shards[0]); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), initiateTimeout)
	defer cancel()
	for number := 1; number < len(shards); number++ {
		admin, err := addShard(ctx, url, shards[number])
		if err != nil {
			return err
		}
		name, _, _ := strings.Cut(shards[number], "/")
		start := bson.M{"_id": filledID(number * documents / len(shards))}
		for _, command := range []bson.D{
			{{Key: "balancerStop", Value: 1}},
			{{Key: "split", Value: namespace}, {Key: "middle", Value: start}},
			{{Key: "moveChunk", Value: namespace}, {Key: "find", Value: start}, {Key: "to", Value: name}},
		} {
			if err := admin.RunCommand(ctx, command).Err(); err != nil {
				return fmt.Errorf("%v: %w", command, err)
			}
		}
	}
	return nil
}

// addShardAndBalance adds a shard, and waits until the balancer has nothing left to move. It prints each shard's bytes as
// a JSON array.
func addShardAndBalance(url, shard string) error {
	ctx, cancel := context.WithTimeout(context.Background(), balanceTimeout)
	defer cancel()
	admin, err := addShard(ctx, url, shard)
	if err != nil {
		return err
	}
	for {
		var status struct {
			IsCompliant bool `bson:"balancerCompliant"`
		}
		if err := admin.RunCommand(ctx, bson.M{"balancerCollectionStatus": namespace}).Decode(&status); err != nil {
			return fmt.Errorf("balancerCollectionStatus: %w", err)
		}
		if status.IsCompliant {
			sizes, err := shardSizes(ctx, admin)
			if err != nil {
				return err
			}
			// The balancer may not have seen the new shard yet.
			if len(sizes) > 1 {
				return json.NewEncoder(os.Stdout).Encode(sizes)
			}
		}
		time.Sleep(pollInterval)
	}
}

// shardSizes returns the bytes of each shard that owns documents, ordered by name.
func shardSizes(ctx context.Context, admin *mongo.Database) ([]int64, error) {
	cursor, err := admin.Aggregate(ctx, []bson.M{
		{"$shardedDataDistribution": bson.M{}},
		{"$match": bson.M{"ns": namespace}},
		{"$unwind": "$shards"},
		{"$sort": bson.M{"shards.shardName": 1}},
		{"$project": bson.M{"bytes": "$shards.ownedSizeBytes"}},
		{"$match": bson.M{"bytes": bson.M{"$gt": 0}}},
	})
	if err != nil {
		return nil, fmt.Errorf("$shardedDataDistribution: %w", err)
	}
	var shards []struct{ Bytes int64 }
	err = cursor.All(ctx, &shards)
	var sizes []int64
	for _, shard := range shards {
		sizes = append(sizes, shard.Bytes)
	}
	return sizes, err
}
