package failing

// The kinds of status.Trouble that only an agent's handlers can have.
const (
	Frozen = "frozen" // the handler's process is suspended or blocked, and gets no messages
	Full   = "full"   // the handler's queue is full, so pushes are blocked
)
