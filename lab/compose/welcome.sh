# shellcheck shell=bash
# Read by the shell of the lab image.
PS1='lab\$ '
cat <<'TEXT'
Strongroom's lab. Type one of these:

  strongroom lab                 the tour; Enter continues
  strongroom lab task --list     the exercises; start one with `strongroom lab task NAME`
  strongroom dev                 an empty cluster to try commands on
  strongroom lab class join ...  in a class: the line that your trainer shows

Each prints an address for your browser. `exit` removes this container and its clusters.
The pages that messages name, docs/..., are in Strongroom's repository.
TEXT
