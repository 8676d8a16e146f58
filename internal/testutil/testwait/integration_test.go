//go:build integration

package testwait

func init() { builtWithTag = true }
