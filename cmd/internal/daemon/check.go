package daemon

import (
	"fmt"
	"os"
)

// Check returns the error that Start would return for a wrong setting.
// It binds no port and changes no file.
func (cfg Config) Check() error {
	if cfg.Cluster.Security == nil && !cfg.Insecure {
		if err := checkClosed(cfg.Cluster); err != nil {
			return err
		}
	}
	if info, err := os.Stat(cfg.Files); cfg.Files != "" && (err != nil || !info.IsDir()) {
		return fmt.Errorf("--files: %s is not a directory", cfg.Files)
	}
	if info, err := os.Stat(cfg.Cluster.DataDir); err == nil && !info.IsDir() {
		return fmt.Errorf("--data-dir: %s is not a directory", cfg.Cluster.DataDir)
	}
	return cfg.Cluster.Check()
}
