package shell

import "syscall"

// endWithUs has the kernel kill a command when this process is gone, however it ended. What
// the command itself has started is not killed.
func endWithUs(attr *syscall.SysProcAttr) { attr.Pdeathsig = syscall.SIGKILL }
