package stopping

import "errors"

// Loss marks the error of a part that has had to give up data. It returns nil for nil.
func Loss(err error) error {
	if err == nil {
		return nil
	}
	return lossError{err}
}

// IsLoss reports whether err includes a result of Loss.
func IsLoss(err error) bool { return errors.As(err, new(lossError)) }

type lossError struct{ error }

func (e lossError) Unwrap() error { return e.error }
