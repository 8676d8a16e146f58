package roles

import (
	"context"

	"github.com/redis/go-redis/v9"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

const bodyField = "body"

// redisQueue is a stream with a consumer group. One round trip removes the finished jobs and takes the next.
type redisQueue struct {
	client *redis.Client
}

func connectRedis(config Config) *redisQueue {
	options := rig.Must(redis.ParseURL(config.Addr))
	options.PoolSize = config.Callers // so that no caller waits for a connection
	options.ReadTimeout = timeout
	return &redisQueue{client: redis.NewClient(options)}
}

func (q *redisQueue) create() {
	rig.Check(q.client.XGroupCreateMkStream(context.Background(), topic, group, "$").Err())
}

func (q *redisQueue) put(body []byte) error {
	return q.client.XAdd(context.Background(), &redis.XAddArgs{Stream: topic, Values: []any{bodyField, body}}).Err()
}

func (q *redisQueue) isEmpty() bool {
	return rig.Must(q.client.XLen(context.Background(), topic).Result()) == 0
}

func (q *redisQueue) take(count, slots int, handle func([]byte)) {
	go q.consume(count, newPool(slots), handle)
}

// consume returns when it has handled and removed count jobs.
func (q *redisQueue) consume(count int, handlers *pool, handle func([]byte)) {
	ctx := context.Background()
	next := &redis.XReadGroupArgs{Group: group, Consumer: "worker", Streams: []string{topic, ">"}, Count: prefetch}
	pipeline := q.client.Pipeline()
	for count > 0 {
		read := pipeline.XReadGroup(ctx, next)
		rig.Must(pipeline.Exec(ctx))
		var ids []string
		for _, m := range read.Val()[0].Messages {
			ids = append(ids, m.ID)
			handlers.run(func() { handle([]byte(m.Values[bodyField].(string))) })
		}
		handlers.wait()
		pipeline.XAck(ctx, topic, group, ids...)
		pipeline.XDel(ctx, topic, ids...)
		count -= len(ids)
	}
	rig.Must(pipeline.Exec(ctx))
}

// leave has nothing to do, because consume requests no jobs between rounds.
func (q *redisQueue) leave() {}
