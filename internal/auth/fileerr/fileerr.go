// Package fileerr marks errors from loading an identity, so that the CLI can choose its advice without parsing their
// text. Marking an error does not change its text.
package fileerr

import "errors"

type inFile struct {
	error
	name string
}

func (e inFile) Unwrap() error { return e.error }

// In marks err as caused by the file with the given base name.
func In(name string, err error) error { return inFile{err, name} }

func File(err error) string {
	marked, _ := errors.AsType[inFile](err)
	return marked.name
}

type withRemedy struct{ error }

func (e withRemedy) Unwrap() error { return e.error }

// WithRemedy marks an error whose text already tells the user what to do.
func WithRemedy(err error) error { return withRemedy{err} }

func HasRemedy(err error) bool {
	_, ok := errors.AsType[withRemedy](err)
	return ok
}

type loading struct{ error }

func (e loading) Unwrap() error { return e.error }

// Loading marks a failure to load an identity directory, as opposed to a failure to enroll with an invitation.
func Loading(err error) error { return loading{err} }

func IsLoading(err error) bool {
	_, ok := errors.AsType[loading](err)
	return ok
}
