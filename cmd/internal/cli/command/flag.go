package command

import (
	"context"
	"strconv"
	"strings"
	"time"
)

// FlagSet is a struct whose fields are filled from flags.
type FlagSet interface {
	// Flags declares the flags and binds them to the fields.
	Flags(*Flags)
}

// Flags collects the declarations of a [FlagSet]. In a usage, the word in
// backquotes names the flag's value. A FILE, DIRECTORY or PATH passes through [ExpandHome].
type Flags struct {
	all          []*flag
	completeArgs Completer
}

// A Completer returns candidates for the word under the cursor, which is c.Word.
// c.Args are the arguments before it, and the options are filled as for a run.
// If the settings are invalid, ctx has ended, and the completer must not call a cluster.
type Completer func(ctx context.Context, c *Invocation) []string

// CompleteArgs declares how the command's arguments are completed.
func (f *Flags) CompleteArgs(complete Completer) { f.completeArgs = complete }

// HideAll keeps the flags that were declared so far out of the help.
func (f *Flags) HideAll() {
	for _, d := range f.all {
		d.hidden = true
	}
}

// String declares a flag that takes one text.
func (f *Flags) String(field *string, name, usage string) Flag[string] {
	return declare(f, field, name, usage)
}

// List declares a repeatable flag. White space around a value is dropped.
func (f *Flags) List(field *[]string, name, usage string) Flag[[]string] {
	return declare(f, field, name, usage)
}

// Bool declares a flag that needs no value.
func (f *Flags) Bool(field *bool, name, usage string) Flag[bool] {
	return declare(f, field, name, usage)
}

// Int declares a flag that takes a whole number.
func (f *Flags) Int(field *int, name, usage string) Flag[int] {
	return declare(f, field, name, usage)
}

// Duration declares a flag that takes a time: 500ms, 7d, or a number of seconds.
func (f *Flags) Duration(field *time.Duration, name, usage string) Flag[time.Duration] {
	return declare(f, field, name, usage)
}

func declare[T any](f *Flags, field *T, name, usage string) Flag[T] {
	d := &flag{name: name, usage: usage, field: field}
	f.all = append(f.all, d)
	return Flag[T]{d, field}
}

// flagsOf returns the flags of set, whose fields then hold the defaults.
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

// Alias adds other spellings, usually one letter.
func (f Flag[T]) Alias(names ...string) Flag[T] {
	f.d.aliases = append(f.d.aliases, names...)
	return f
}

// Default sets the value that the field has if nothing is given. The help shows it.
func (f Flag[T]) Default(value T) Flag[T] {
	*f.field = value
	f.d.defaultText = strings.Join(f.d.values(), ",")
	return f
}

// Source makes *from tell where the value came from.
func (f Flag[T]) Source(from *Source) Flag[T] {
	f.d.source = from
	return f
}

// Heading lists the flag under this title in the help, not under "Flags".
func (f Flag[T]) Heading(title string) Flag[T] {
	f.d.heading = title
	return f
}

// Hidden keeps the flag out of the help.
func (f Flag[T]) Hidden() Flag[T] {
	f.d.hidden = true
	return f
}

// Dangerous declares that the flag destroys data, grants a privilege or disables a safeguard.
// No error suggests the flag or its key, because users follow suggestions without reading the help.
func (f Flag[T]) Dangerous() Flag[T] {
	f.d.dangerous = true
	return f
}

// SuggestFor lists names that users guess for the flag or its key. Unlike aliases, they are rejected, with a suggestion.
func (f Flag[T]) SuggestFor(guesses ...string) Flag[T] {
	f.d.guesses = append(f.d.guesses, guesses...)
	return f
}

// Global gives the flag the key and the variable that all commands share:
// timeout and PARLEY_TIMEOUT, not send.timeout and PARLEY_SEND_TIMEOUT.
func (f Flag[T]) Global() Flag[T] {
	f.d.global = true
	return f
}

// CommandLineOnly declares that the flag has neither a variable nor a key.
func (f Flag[T]) CommandLineOnly() Flag[T] {
	f.d.commandLineOnly = true
	return f
}

// Choices names the values to complete. The command rejects others, in its own words.
func (f Flag[T]) Choices(values ...string) Flag[T] {
	return f.Complete(func(context.Context, *Invocation) []string { return values })
}

// Complete declares how the flag's value is completed.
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

// KeepSpace keeps the white space around the values of a list.
func (f Flag[T]) KeepSpace() Flag[T] {
	f.d.keepSpace = true
	return f
}

// Verbatim is for bodies and shell commands. It implies KeepSpace, and the flag's
// variable keeps the quotes and the white space around its value.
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
	keepSpace, verbatim             bool
	takesInvitation, dangerous      bool
	selectsJSON                     bool // errors are printed as JSON too

	normalize func(value string) ([]string, error) // checks a text; may be nil
	complete  Completer
}

// names returns the name, followed by the aliases.
func (f *flag) names() []string { return append([]string{f.name}, f.aliases...) }

// takesValue is false for a nil flag.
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

// values returns the content of the field as text.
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

// key returns the flag's key in the configuration file. table is that of its
// command, or empty for the top level.
func (f *flag) key(table string) string {
	if f.global || table == "" {
		return f.name
	}
	return table + "." + f.name
}

var underscores = strings.NewReplacer("-", "_", ".", "_")

// variable returns the flag's environment variable.
func (f *flag) variable(table string) string {
	return "PARLEY_" + strings.ToUpper(underscores.Replace(f.key(table)))
}
