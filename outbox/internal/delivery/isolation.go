package delivery

import "time"

// IsolationLimit is how long an isolated job has its worker to itself, unless the isolation is strict. It is part of
// the protocol, because the sender blames the job for any crash within that time.
const IsolationLimit = 30 * time.Second
