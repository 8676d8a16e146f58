//go:build !unix

package openfiles

import "math"

func Limit() (limit int, isLimited bool) { return math.MaxInt32, false }
