#!/bin/sh
# Print the value that the search knows as NAME. A typed value would be in the shell's memory and history.
printf %s "marker $1" | sha256sum | head -c 48
