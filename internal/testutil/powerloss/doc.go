// Package powerloss tests that files survive a power loss.
//
// The code under test makes its changes through a [Disk]. After every change, the Disk builds images of what a power loss
// could leave behind, lets the test recover from each image, and compares the result with what the test expects.
//
// # Crash model
//
//   - A write or truncation is durable once its file is synced. If that sync fails, a later sync does not make the
//     write durable.
//   - The creation, removal or renaming of a file is atomic, and durable once its directory is synced.
//   - Every other change may be lost, regardless of its order. A write may also be torn, so that only its first or its
//     last bytes reach the disk.
//
// The images do not cover every combination. Each keeps a prefix of the unsynced changes, all but one of them, or only
// one. At most one write is torn.
package powerloss
