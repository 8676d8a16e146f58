// Package replica runs one server of a replicated outbox, with hashicorp/raft.
//
// Every [Server] keeps the contents of the outbox in a memkv.Map, which it rebuilds from Raft's snapshot and log at
// startup. The leader also runs the ordinary outbox engine, whose commits become log entries. The other servers apply
// those entries without interpreting them.
//
// # Voters
//
// Raft is safe only if no voter forgets what it has acknowledged. A voter is therefore a node name plus a random disk ID,
// and its listener is named after the disk. A server whose files are missing, damaged or restored gets a new disk ID,
// and the leader replaces the old voter once the new one has caught up.
//
// # Reports
//
// The servers poll each other for a report, as JSON on protocol.TopicReplica. Reports determine when the outbox is
// created, which voters the leader adds or removes, and what the status shows. Elections and commits are left to Raft.
//
// docs/internals/replication.md explains the design.
package replica
