// Package client lets a Go program use the Parley agent on its machine. The program can send and handle messages,
// ask every node, publish and subscribe, run background jobs, follow the cluster's membership and use shared maps.
//
// The program is not a node. It opens no port and holds no keys, and several programs can share one agent. To run a
// node inside your process instead, use package [github.com/parley-mesh/parley].
//
// The main type is [Client]:
//
//	c, err := client.New(client.Config{})
//	if err != nil {
//		return err
//	}
//	defer c.Close()
//
//	_, err = c.Listen(ctx, "price", func(ctx context.Context, m client.Message) ([]byte, error) {
//		return []byte("7.20"), nil
//	}, client.InGroup("@pricing"))
//	if err != nil {
//		return err
//	}
//	reply, err := c.Request(ctx, "@pricing", "price", []byte("tea"), client.Wait())
//
// # Timeouts
//
// The deadline of a call's context covers the whole call, including the receiver's handler. If the context has no
// deadline, [Config.Timeout] applies, which is 5 seconds by default. The exceptions are the calls whose purpose is to
// wait: [Client.Listen], [Client.Subscribe], [Client.Events], [Client.WaitJob], [Client.JobResult], [Map.Watch] and
// the Shutdown methods wait for as long as their context allows. So do [Client.PublishAsync] and [Client.Flush] while
// the agent responds. [Client.RequestAll] has a timeout for each node.
//
// # Errors
//
// When a message fails, the error matches an outcome that tells you whether it is safe to retry: [ErrNotDelivered],
// [ErrHandlerFailed] or [ErrUnknownOutcome]. It may also match a cause, such as [ErrNoListener] or
// [context.DeadlineExceeded]. Test for both with [errors.Is]. The type [Error] has the stable error code.
//
// # Agent restarts
//
// The agent may start after the program, and may restart at any time. A call waits for the agent until its deadline. A
// message that may have been delivered is resent only if it is [Idempotent], or is a [Client.Put] with a [Key]. Running
// jobs continue. Listeners, subscriptions, event streams and map watches resume automatically, and report the gap
// through [OnLagged], [EventResync] and [Change.Ready].
package client
