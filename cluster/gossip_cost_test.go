package cluster

import "testing"

// BenchmarkExchange measures one state exchange, including the work of both nodes.
func BenchmarkExchange(b *testing.B) {
	for name, with := range map[string]option{
		"plain": func(*Config) {},
		"key":   withKey(testKey),
	} {
		b.Run(name, func(b *testing.B) {
			n, other := start(b, "node1", with), start(b, "node2", with)
			join(b, n, other)
			for b.Loop() {
				if err := n.exchanges.exchange(b.Context(), other.transport.Advertise); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
