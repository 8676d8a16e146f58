// Package reach tests which addresses a node signs and whether it is a leaf, behind simulated routers.
package reach
