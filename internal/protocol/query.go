package protocol

// A query sends an ordinary request to each of many nodes, and marks it with [HeaderQuery]. The receiver then lets a
// handler that has started run to completion, even if the caller stops waiting. The caller checks for completion by
// sending the query's ID to [TopicQuery].

// HeaderQuery is the header that holds the ID of a query. The receiver removes it before it calls the handler.
const HeaderQuery = "parley-query"

// The replies on TopicQuery.
const (
	QueryRunning   = "running"
	QuerySucceeded = "succeeded"
	QueryFailed    = "failed"
	QueryUnknown   = "unknown" // the request has not arrived, the node has restarted, or the handler has disappeared
)
