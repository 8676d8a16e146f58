package command

import (
	"context"
	"strconv"
	"strings"
	"time"
)

type FlagSet interface {
	// Flags declares the flags and binds them to the fields.
	Flags(*Flags)
}

// Flags collects the declarations of a [FlagSet]. In a usage string, the word in backquotes is the placeholder for
// the flag's value. Values with the placeholder FILE, DIRECTORY or PATH are expanded by [ExpandHome].
type Flags struct {
	all          []*flag
	completeArgs Completer
}

// A Completer returns candidates for c.Word, the word under the cursor. c.Args holds the preceding arguments, and the
// options are filled in as for a normal run. If the settings are invalid, ctx is already cancelled, and the completer
// must not contact a cluster.
type Completer func(ctx context.Context, c *Invocation) []string

func (f *Flags) CompleteArgs(complete Completer) { f.completeArgs = complete }

func (f *Flags) HideAll() {
	for _, d := range f.all {
		d.hidden = true
	}
}

func (f *Flags) String(field *string, name, usage string) Flag[string] {
	return declare(f, field, name, usage)
}

// List declares a repeatable flag. White space around each value is trimmed.
func (f *Flags) List(field *[]string, name, usage string) Flag[[]string] {
	return declare(f, field, name, usage)
}

func (f *Flags) Bool(field *bool, name, usage string) Flag[bool] {
	return declare(f, field, name, usage)
}

func (f *Flags) Int(field *int, name, usage string) Flag[int] {
	return declare(f, field, name, usage)
}

// Duration declares a flag that takes a duration, such as 500ms, 7d, or a number of seconds.
func (f *Flags) Duration(field *time.Duration, name, usage string) Flag[time.Duration] {
	return declare(f, field, name, usage)
}

func declare[T any](f *Flags, field *T, name, usage string) Flag[T] {
	d := &flag{name: name, usage: usage, field: field}
	f.all = append(f.all, d)
	return Flag[T]{d, field}
}

// flagsOf returns the flags of set. It also sets the fields of set to their defaults.
func flagsOf(set FlagSet) *Flags {
	f := new(Flags)
	set.Flags(f)
	return f
}

// Flag is a declared flag. Its methods add to the declaration and can be chained.
type Flag[T any] struct {
	d     *flag
	field *T
}

func (f Flag[T]) Alias(names ...string) Flag[T] {
	f.d.aliases = append(f.d.aliases, names...)
	return f
}

func (f Flag[T]) Default(value T) Flag[T] {
	*f.field = value
	f.d.defaultText = strings.Join(f.d.values(), ",")
	return f
}

func (f Flag[T]) Source(from *Source) Flag[T] {
	f.d.source = from
	return f
}

// Heading lists the flag under title in the help, instead of under "Flags".
func (f Flag[T]) Heading(title string) Flag[T] {
	f.d.heading = title
	return f
}

func (f Flag[T]) Hidden() Flag[T] {
	f.d.hidden = true
	return f
}

// Dangerous declares that the flag destroys data, grants a privilege or disables a safeguard. Errors never suggest
// the flag or its key, because users follow suggestions without reading the help.
func (f Flag[T]) Dangerous() Flag[T] {
	f.d.dangerous = true
	return f
}

// SuggestFor lists likely wrong names for the flag or its key. Using one is an error that suggests this flag.
func (f Flag[T]) SuggestFor(guesses ...string) Flag[T] {
	f.d.guesses = append(f.d.guesses, guesses...)
	return f
}

// Global makes all commands share the flag's configuration key and environment variable, such as timeout and
// PARLEY_TIMEOUT instead of send.timeout and PARLEY_SEND_TIMEOUT.
func (f Flag[T]) Global() Flag[T] {
	f.d.global = true
	return f
}

// CommandLineOnly declares that the flag has no environment variable and no configuration key.
func (f Flag[T]) CommandLineOnly() Flag[T] {
	f.d.commandLineOnly = true
	return f
}

// Choices lists the values to offer for completion. The command must validate the value itself.
func (f Flag[T]) Choices(values ...string) Flag[T] {
	return f.Complete(func(context.Context, *Invocation) []string { return values })
}

func (f Flag[T]) Complete(complete Completer) Flag[T] {
	f.d.complete = complete
	return f
}

// OnOff turns true, yes, 1 and the like into "on", and their opposites into "off".
// Other values stay as they are.
func (f Flag[T]) OnOff() Flag[T] {
	f.d.normalize = normalizeOnOff
	return f
}

// NotEmpty makes an empty value an error, even in the flag's environment variable. It is for flags whose omission
// removes a safeguard, which an unset shell variable must not do.
func (f Flag[T]) NotEmpty() Flag[T] {
	f.d.notEmpty = true
	return f
}

func (f Flag[T]) KeepSpace() Flag[T] {
	f.d.keepSpace = true
	return f
}

// Verbatim is for message bodies and shell commands. It implies KeepSpace, and also keeps quotes and white space in the
// flag's environment variable.
func (f Flag[T]) Verbatim() Flag[T] {
	f.d.verbatim = true
	return f.KeepSpace()
}

// flag is the declaration of a flag of any type, bound to a field.
type flag struct {
	name, usage string
	aliases     []string
	guesses     []string
	field       any     // *string, *[]string, *bool, *int or *time.Duration
	source      *Source // may be nil
	defaultText string
	heading     string

	hidden, global, commandLineOnly bool
	keepSpace, verbatim, notEmpty   bool
	takesInvitation, dangerous      bool
	// selectsJSON marks the --json flag, which also makes errors print as JSON.
	selectsJSON bool

	normalize func(value string) ([]string, error) // validates and normalizes one value; may be nil
	complete  Completer
}

func (f *flag) names() []string { return append([]string{f.name}, f.aliases...) }

func (f *flag) takesValue() bool {
	if f == nil {
		return false
	}
	_, isBool := f.field.(*bool)
	return !isBool
}

func (f *flag) isList() bool {
	_, ok := f.field.(*[]string)
	return ok
}

func (f *flag) values() []string {
	switch field := f.field.(type) {
	case *string:
		return []string{*field}
	case *[]string:
		return *field
	case *bool:
		return []string{strconv.FormatBool(*field)}
	case *int:
		return []string{strconv.Itoa(*field)}
	case *time.Duration:
		return []string{field.String()}
	}
	return nil
}

// key returns the flag's key in the configuration file. table is the command's table, or "" for the top level.
func (f *flag) key(table string) string {
	if f.global || table == "" {
		return f.name
	}
	return table + "." + f.name
}

var underscores = strings.NewReplacer("-", "_", ".", "_")

func (f *flag) variable(table string) string {
	return "PARLEY_" + strings.ToUpper(underscores.Replace(f.key(table)))
}
