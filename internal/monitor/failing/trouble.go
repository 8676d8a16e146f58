package failing

// The kinds of status.Trouble that only the program's handlers can have.
const (
	Frozen = "frozen" // its process is suspended or blocked, and gets no messages
	Full   = "full"   // its queue is full, so its senders' pushes wait
)
