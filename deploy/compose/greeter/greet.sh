#!/bin/sh
# The application: it reads a message from standard input, and writes the reply to standard output.
echo "hello $(cat)"
