package command

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/redact"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Invitations are secrets. Only flags that are designed for them accept them, and errors never show them.

// SeedsOrInvitation is like Seeds, but the flag also accepts an invitation, or file:PATH to read one from a file. See
// [TakeInvitation].
func (f *Flags) SeedsOrInvitation(field *[]string, name, usage string) Flag[[]string] {
	seeds := f.Seeds(field, name, usage)
	ofSeeds := seeds.d.normalize
	seeds.d.takesInvitation = true
	seeds.d.normalize = func(value string) (all []string, err error) {
		if path, isFile := invitationFile(value); isFile {
			path, err := ExpandHome(path)
			return []string{"file:" + path}, err
		}
		if !charter.HasInvitation(value) {
			return ofSeeds(value)
		}
		for _, part := range splitList(value) {
			more := []string{part}
			if charter.HasInvitation(part) {
				_, err = charter.ParseInvitation(part)
			} else {
				more, err = ofSeeds(part)
			}
			if err != nil {
				return nil, err
			}
			all = append(all, more...)
		}
		return all, nil
	}
	return seeds
}

// invitationFile returns the PATH of file:PATH. If PATH is a port number, "file" is a host name and ok is false.
func invitationFile(value string) (path string, ok bool) {
	path, ok = strings.CutPrefix(value, "file:")
	first, _, _ := strings.Cut(path, ",")
	return path, ok && strings.Trim(first, "0123456789") != ""
}

// IsInvitation reports whether a value of [Flags.SeedsOrInvitation] is an invitation or file:PATH, rather than a
// seed.
func IsInvitation(value string) bool {
	_, isFile := invitationFile(value)
	return isFile || charter.HasInvitation(value)
}

// TakeInvitation splits the values of [Flags.SeedsOrInvitation] into the invitation, which is nil if there is none,
// and the seeds. It returns the seeds even on error. The error matches fs.ErrNotExist for a missing file.
func TakeInvitation(values []string) (invitation *charter.Invitation, seeds []string, err error) {
	seeds = slices.DeleteFunc(slices.Clone(values), IsInvitation)
	for _, value := range values {
		if !IsInvitation(value) {
			continue
		}
		next, err := readInvitation(value)
		if err != nil {
			return nil, seeds, api.NewFault(api.CodeUsage, "", err.Error(), err)
		}
		if invitation != nil && invitation.Grant() != next.Grant() {
			return nil, seeds, Usage("two invitations were given, for %s and for %s; use only one", invitation.Name, next.Name)
		}
		invitation = &next
	}
	return invitation, seeds, nil
}

func InvitationFiles(values []string) (paths []string) {
	for _, value := range values {
		if path, isFile := invitationFile(value); isFile {
			paths = append(paths, path)
		}
	}
	return paths
}

func readInvitation(value string) (i charter.Invitation, err error) {
	if charter.HasInvitation(value) {
		return charter.ParseInvitation(value)
	}
	path, _ := invitationFile(value)
	content, err := fsutil.Read(path, 2*charter.MaxInvitation) // allow for UTF-16, so that DecodeText can explain the problem
	if err != nil {
		return i, fmt.Errorf("cannot read the invitation: %w", err)
	}
	text, err := DecodeText(content)
	if redact.CountInvitations(text) > 1 {
		return i, fmt.Errorf("%s contains several invitations; keep only the line for this node", path)
	}
	if err == nil {
		i, err = charter.ParseInvitation(text)
	}
	if err != nil {
		return i, fmt.Errorf("%s: %w", path, err)
	}
	return i, nil
}

const invitationPlace = `pass an invitation as the value of --join to "parley agent" or "parley context add"`

var errMangled = errors.New("the value is not an address, and may be an encoded or truncated invitation; " +
	`pass it exactly as "parley ca invite" prints it, including "parley1" and the plus sign`)

// mayBeInvitation reports whether a seed looks like an invitation without its prefix. Copying an invitation by
// double-clicking it omits the prefix.
func mayBeInvitation(seed string) bool {
	return !isCommandSeed(seed) && !strings.Contains(seed, "://") && redact.HasLongWord(seed)
}

// redactUsage returns err, or a safe replacement if err might quote part of an invitation.
func redactUsage(args []string, err error) error {
	for _, arg := range args {
		before, _, _ := strings.Cut(arg, ",")
		if _, damaged := charter.ParseInvitation(before); damaged != nil && charter.HasInvitation(before) {
			return Usage("%v, and put it in quotes if it contains spaces or line breaks", damaged)
		}
	}
	if charter.HasInvitation(err.Error()) && slices.ContainsFunc(args, charter.HasInvitation) {
		return Usage("%s", invitationPlace)
	}
	return err
}
