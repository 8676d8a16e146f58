// Package jobid defines how the ID of a job differs from the ID of a plain stored message.
//
// The outbox assigns the IDs. The agent relies on the difference for access control: a token with scopes can
// access jobs, but not plain messages, whose numbers count from 1 and are easy to guess.
package jobid

// First is the lowest sequence number of a job. The numbers of all plain messages are below it.
const First = 1 << 60
