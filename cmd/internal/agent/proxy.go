package agent

import "os"

// ProxyHint returns a hint to append to the error of an unanswered join if the environment configures a web proxy.
// Parley ignores those variables, because they would route a server's cluster traffic through the proxy.
func ProxyHint() string {
	for _, variable := range []string{"HTTPS_PROXY", "https_proxy"} {
		if os.Getenv(variable) != "" {
			return ". " + variable + " is set, but parley uses a proxy only with --proxy or PARLEY_PROXY"
		}
	}
	return ""
}
