"""Whether an account may be used, in the ways that each kind of server says it."""
