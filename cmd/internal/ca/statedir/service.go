package statedir

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"os/user"
	"strconv"
)

const ServiceIdentity = systemDir + "/" + Identity

const ServiceData = "/var/lib/parley"

const ServiceUser = "parley"

// HasService reports whether the packaged service is installed and this user may set it up.
func HasService() bool {
	if _, err := os.Stat(systemDir + "/agent.toml"); err != nil || !usesSystemDir() {
		return false
	}
	_, err := user.Lookup(ServiceUser)
	return err == nil
}

// PrepareService creates ServiceIdentity, owned by ServiceUser, unless it exists. Files that root writes there get
// the same owner.
func PrepareService() error {
	account, err := user.Lookup(ServiceUser)
	if err != nil {
		return err
	}
	uid, badUID := strconv.Atoi(account.Uid)
	gid, badGID := strconv.Atoi(account.Gid)
	if err := cmp.Or(badUID, badGID); err != nil {
		return err
	}
	switch err := os.Mkdir(ServiceIdentity, 0o700); {
	case errors.Is(err, fs.ErrExist):
		return nil
	case err != nil:
		return err
	}
	return os.Lchown(ServiceIdentity, uid, gid)
}
