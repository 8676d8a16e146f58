package wire

// FrameCharter carries the messages with which a leaf or an observer follows the charter, in both directions. It needs
// LevelFleet. Package trust defines the body (link.go). A home sends none before the client has.
const FrameCharter = 48
