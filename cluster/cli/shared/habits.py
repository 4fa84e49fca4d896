"""Suggests the equivalent Strongroom command when a user types a Docker or Vault command."""

from typing import Final

_READ: Final = (
    "no command prints a value to operators: read it through a service, as in "
    "docs/how-to/secrets.md#read-a-value"
)
_WRITE: Final = (
    "use `strongroom secret create NAME`, or for a new value `strongroom secret rotate NAME`"
)
_RUN: Final = "to run a program with its secrets, use `strongroom-agent exec --service NAME -- CMD`"
_VALUE: Final = "the value comes from standard input, or from a file that you name after the secret"
_NEW_NODE: Final = (
    "use `strongroom token create --role worker`, then on the new node "
    "`strongroom-agent join --manager HOST --token-file FILE`"
)
_NEW_CONFIG: Final = (
    "a config does not change: use `strongroom config create NEW FILE`, then "
    "`strongroom service update SERVICE --config-add source=NEW,target=FILE_NAME`"
)

_ADVICE: Final[dict[str, tuple[str, ...]]] = {
    _READ: ("get", "read", "kv get", "secret get", "secret read", "secret cat"),
    _WRITE: ("put", "write", "kv put", "secret put", "secret set", "secret write"),
    _RUN: ("exec", "run", "service exec", "service run", "service start"),
    _NEW_NODE: ("node add", "node create", "node join", "swarm join", "swarm join-token"),
    _NEW_CONFIG: ("config edit", "config rotate", "config update"),
    "use `strongroom secret ls`": ("kv", "list", "ls"),
    "use `strongroom secret rm NAME`": ("kv delete", "kv destroy"),
    "use `strongroom secret versions NAME`, or for who changed it `strongroom audit query "
    "--resource secret/NAME`": ("secret history", "secret log"),
    "people are operators: use `strongroom operator add NAME --role ROLE`, or "
    "`strongroom operator ls`": ("user", "users"),
    "use `strongroom secret rollback NAME`": ("kv rollback",),
    "use `strongroom secret rotate NAME`": ("rotate", "kv patch", "secret patch", "secret edit"),
    "use `strongroom backup create FILE`, then `strongroom backup export FILE --unlock-key-file "
    "KEY --output /dev/shm/exported`": ("secret export",),
    "use `strongroom service ls`, or for a service's nodes `strongroom service ps SERVICE`": (
        "ps",
        "node ps",
    ),
    "use `strongroom service logs SERVICE`": ("logs",),
    "use `strongroom service update NAME --replicas N`": ("service scale",),
    "use `strongroom operator login` for single sign-on, or with a token from an admin "
    "`strongroom operator enrol --manager HOST`": ("login", "auth"),
    "use `strongroom context rm NAME`, which deletes your private key": ("logout",),
    "use `strongroom unlock`": ("unseal", "operator unseal", "swarm unlock"),
    "use `strongroom dev` for a temporary cluster, or `strongroom setup` for a lasting one": (
        "server",
        "swarm",
        "operator init",
    ),
    "use `strongroom ca ls`, or to replace the root CA `strongroom ca rotate root`": ("swarm ca",),
    "managers always lock, and need `strongroom unlock`; for the lifetime of services' "
    "certificates, use `strongroom ca update --service-ttl 24h`": ("swarm update",),
    "use `strongroom node rm NAME`": ("swarm leave",),
    "use `strongroom node drain NAME`, which also moves the node's tasks away": ("node cordon",),
    "a node cannot become a manager: use `strongroom token create --role manager`, then see "
    "`strongroom join --help`": ("node promote",),
    "a manager cannot become a node: to remove one, use `strongroom manager rm NAME`": (
        "node demote",
    ),
    "use `strongroom rollout pause ROLLOUT` to stop it, or `strongroom rollout rollback ROLLOUT` "
    "to undo it": ("rollout abort", "rollout cancel", "rollout stop"),
    "use `strongroom status`": ("info", "health"),
    "use `strongroom key rotate`": ("operator rotate",),
    "use `strongroom key unlock rotate NAME`": ("operator rekey", "swarm unlock-key"),
    "use `strongroom manager ls`, or for a snapshot `strongroom backup create FILE`": (
        "operator raft",
    ),
    "use `strongroom backup restore FILE --engine ENGINE`": ("restore",),
    "use `strongroom token rm ID`": ("token revoke",),
    "teams grant access: see `strongroom team --help`": ("policy",),
    "use `strongroom compose adopt`": ("stack",),
    "the agent is a program of its own: see `strongroom-agent --help`": ("agent",),
    # Flags, and "..." for an argument too many.
    "the name needs no flag: `strongroom service create NAME`": ("service create --name",),
    f"a service has no image or command; {_RUN}": (
        "service create ...",
        "service create --image",
        "service update --image",
    ),
    "variables belong to the program: use `strongroom-agent exec --service NAME --env KEY=VALUE "
    "-- CMD`": ("service create -e", "service create --env", "service update --env-add"),
    "use `strongroom secret label NAME --label-add KEY=VALUE`": (
        "secret update --label",
        "secret update --label-add",
    ),
    "use `strongroom secret label NAME --label-rm KEY`": ("secret update --label-rm",),
    "use --grant-rm KEY=VALUE, --member-rm NAME or --group-rm NAME": ("team update --revoke",),
    "use --global or --replicas N": ("service create --mode", "service update --mode"),
    "use --account NAME or --uid N": ("service create --user", "service update --user"),
    "use --filter label=KEY=VALUE": tuple(
        f"{noun} ls --label" for noun in ("config", "node", "secret", "service")
    ),
    _VALUE: tuple(
        f"secret {verb} {word}"
        for verb in ("create", "rotate")
        for word in ("...", "--file", "--from-file", "--from-literal", "--value")
    ),
    "this command changes a secret's settings; for a new value, use "
    "`strongroom secret rotate NAME FILE`": ("secret update ...",),
}
HABITS: Final = {typed: advice for advice, habits in _ADVICE.items() for typed in habits}
"""Maps a command or flag of another tool, such as `kv get`, to advice on what to use instead."""


def advise_on_habit(command: str, word: str, following: str = "") -> str:
    """Return a hint for a user who typed a Docker or Vault command out of habit.

    The user typed `command`, then the unknown `word`, then `following`. The hint begins with "; ",
    so it can be appended to an error message. Returns "" if there is no hint.
    """
    typed = " ".join([*command.split()[1:], word])
    advice = HABITS.get(f"{typed} {following}") or HABITS.get(typed)
    return f"; {advice}" if advice else ""
