package wire

// FrameCharter carries charter updates between a home and a leaf or observer, in both directions. Package trust
// defines the body (link.go). A home sends this frame only after receiving one from the client.
const FrameCharter = 48
