package unicast

// Level1 configures a node that answers as the first release does: no headers, short frames or splices.
func Level1(cfg Config) Config {
	cfg.level1 = true
	return cfg
}
