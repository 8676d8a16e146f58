// Package leaves tests nodes that cannot be dialed, and nodes that move, in simulated time.
package leaves
