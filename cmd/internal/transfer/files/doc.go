// Package files implements resumable file transfers between nodes. Package cli runs the [Sender] for "parley cp",
// and package agent runs the [Receiver] if it is configured to accept files.
//
// A file is sent over a unicast stream on [Topic]. Header, Offset and Done are JSON lines.
//
//  1. The sender writes a [Header].
//  2. The receiver writes an [Offset]. If that has Compare set, the sender writes the file's
//     SHA-256 (32 bytes), and the receiver writes another Offset.
//  3. The sender writes the bytes from the offset on, then the SHA-256 of the whole file.
//  4. The receiver verifies, syncs and renames the file, and writes [Done].
//
// If the Header asks for it, the receiver also writes a [Report] twice a second while it works.
//
// After a broken stream the sender begins again at step 1, and the receiver's offset resumes the transfer.
package files
