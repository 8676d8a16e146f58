package protocol

// FirstJobNumber is the lowest sequence number that the outbox gives to a job. Plain stored messages count from 1,
// and stay below it. The agent relies on the difference for access control: a token with scopes can access jobs,
// but not plain messages, whose numbers are easy to guess.
const FirstJobNumber = 1 << 60
