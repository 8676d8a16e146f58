package server

// PublicRoutes returns the query parameters of each route of the gateway, by its method and path.
func PublicRoutes() map[string][]string {
	all := make(map[string][]string)
	for _, rt := range publicRoutes() {
		all[rt.method+" "+rt.public] = rt.query
	}
	return all
}
