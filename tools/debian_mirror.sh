#!/usr/bin/env bash
# Print the Debian mirror that apt's sources name, or nothing. Works before `apt-get update`.

# The component tells Debian's archive from a vendor's repository, whose address may also end in /debian.
# shellcheck disable=SC2016  # apt expands these
apt-get indextargets --no-release-info --format '$(REPO_URI) $(COMPONENT)' 'Created-By: Packages' 2>/dev/null |
    sed -n -E 's#^(.*/debian/?|mirror\+file:.*/debian\.list/?) main$#\1#p' | head -n 1
