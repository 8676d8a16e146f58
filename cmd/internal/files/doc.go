// Package files copies a file from one node to another. It has both ends of the protocol: the
// [Sender] of "parley cp", and the [Receiver] of an agent that accepts files.
//
// A file travels over a stream on [Topic]. Header, Offset and Done are lines of JSON.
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
