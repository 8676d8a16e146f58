//go:build !unix

package status

func files() Files { return Files{} }
