package agent

import (
	"errors"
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

// Warnings returns the protections that would not work, as far as the settings and files show them.
func (cfg Config) Warnings() (all []string) {
	if cfg.Cluster.Security != nil {
		for _, w := range cfg.Cluster.Security.Identity.Warnings() {
			all = append(all, w.String())
		}
		return all
	}
	if open, ok := errors.AsType[*OpenError](checkClosed(cfg.Cluster)); ok {
		all = append(all, fmt.Sprintf(`%v; "parley ca issue --init %s" makes an --identity`, open, open.Name))
	}
	return all
}
