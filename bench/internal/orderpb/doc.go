// Package orderpb has the protobuf messages for the tests of struct bodies.
package orderpb

//go:generate protoc --go_out=. --go_opt=paths=source_relative order.proto
