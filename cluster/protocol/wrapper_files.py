"""The names of the scripts that `compose adopt` adds to a service's volume."""

from typing import Final

SHELL_FILE: Final = "strongroom.sh"
"""The script that sets a shell variable for each secret. A shell loads it with `.`."""
EXEC_FILE: Final = "with-secrets"
"""The script that runs a command with a service's secrets in its environment."""
