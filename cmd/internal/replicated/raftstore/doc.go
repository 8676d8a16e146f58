// Package raftstore keeps the log, the votes and the snapshot of one hashicorp/raft server.
//
// Raft assumes that a server never forgets what it has synced, and it panics after some storage errors. The stores that
// accompany the library do not checksum log entries, so a bad disk could corrupt the other servers. This store detects
// damaged, truncated and copied files when it opens, and then serves the log from memory, so that reads cannot fail.
//
// # Files
//
// Both files consist of records. Numbers are big-endian, and each CRC-32C continues from that of the previous record.
//
//	record:   length:4 crc:4 payload
//	log:      header record...
//	snapshot: header record...
//
// A header is a record with an independent checksum. The log's header contains a format version and the number of bytes
// that have been synced. An invalid record before that offset is damage, and one after it is an interrupted write.
// The payloads in the log are:
//
//	'm' JSON                                the voter's identity and votes; the last one counts
//	'e' index:8 term:8 time:8 type:1 data   an entry, with the time at which this server stored it
//	't' index:8                             removes the entries from that index on
//
// The snapshot's header is JSON. Its records are a format version, the chunks of the state machine, and an empty record.
package raftstore
