// Package mongoclient connects to MongoDB with the durability of PliantDB's quorum mode.
package mongoclient

import (
	"time"

	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"
)

// Connect leaves reads at the driver's defaults: read preference primary and read concern local.
func Connect(url string, clients int, more ...*options.ClientOptions) (*mongo.Client, error) {
	journal := true
	settings := options.Client().ApplyURI(url).
		SetWriteConcern(&writeconcern.WriteConcern{W: "majority", Journal: &journal}).
		// It also bounds the wait for a connection. An open loop that overloads the server must get latencies, not errors.
		SetServerSelectionTimeout(5 * time.Minute).
		// No client waits for a connection, and the pool fills during the warm-up.
		SetMaxPoolSize(uint64(clients)).
		SetMaxConnecting(uint64(clients))
	// A retryable write also updates a session record on every member. The PliantDB client does not ask for that
	// guarantee, so MongoDB does not pay for it unless the URL says so.
	if settings.RetryWrites == nil {
		settings.SetRetryWrites(false)
	}
	return mongo.Connect(append([]*options.ClientOptions{settings}, more...)...)
}
