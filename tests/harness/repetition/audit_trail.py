"""Checks that the first run of a command leaves an audit entry with its object and its changes.

What to expect is read from the command line, so that a new row needs no second description: the
changes must be about an object that the line names, and must have a setting for each of its flags.
A command for which that cannot hold needs a reason here.
"""

import json
import re
import shlex

NO_ENTRY = {
    "context": "changes only the operator's own files",
    "lab class": "changes only the teacher's or student's files",
    "backup export": "reads a file, without a manager",
    "unlock": "changes no record",
    "init": "precedes the audit log",
    "store recover-space": "changes no record",
    "upgrade finish": "changes no record",
    "key rotate --root": "moves all entries to an archive, its own too",
}
"""The beginnings of the command lines that leave no entry in the store, and why."""

NO_CHANGES = {
    "audit checkpoint": ("audit.read", "only reads"),
    "audit export": ("audit.read", "only reads"),
    "backup create": ("backup.create", "only reads"),
    "store migrate": ("store.migrate", "copies the whole store"),
    "store recover-quorum": ("quorum.recover", "rebuilds the whole store"),
    "key rotate": ("key.rotate", "changes only the keyring, which is no record"),
    "operator accept": ("operator.accept", "`detail` lists what was accepted"),
    "operator admit": ("operator.admit", "frees the name of an operator who is removed already"),
    "backup lost --resume": ("node.admit", "`detail` says that rotations resume"),
    "backup lost --discard-all": ("node.admit", "`detail` lists the discarded versions"),
}
"""The beginnings of the lines whose entry lists no changes, with that entry's action and why."""

UNNAMED = {
    "backup key create": "recovery-key/",
    "backup lost --rotate": "rotation/session",
    "backup restore": "store",
    "ca rotate": "authority/workload-",
    "ca update": "cluster",
    "image": "image-signature/",
    "join": "manager/m2",
    "key unlock": "cluster",
    "node trust": "join-token/",
    "operator add bob --again": "join-token/",
    "operator signing-key": "signing-key/",
    "rollout": "service/web",
    "secret import": "secret/shop-password",
    "service ids": "cluster",
    "sign-on": "sign-on/",
    "strongroom-agent trust": "node/n9",
    "token create": "join-token/",
}
"""The beginnings of the lines that do not name the object that they change, with that object."""

_NO_SETTINGS = {
    "admin-socket", "again", "context", "data-dir", "detach", "force", "manager", "output",
    "token-file", "unlock-key-file", "yes",
    "name", "node", "service", "ssh-key", "user",  # these choose the object
    "give-up", "rollback", "rotate", "templates",  # these choose the action
    "engine", "new-authorities", "new-unlock-key-file",  # a restore lists only its backup
    "reader-password-file",  # a secret value is never compared
}  # fmt: skip
_SETTING_OF = {"remove": "label", "to": "version"}
_NOT_AS_TYPED = {"expires", "ca-file", "ldap"}
"""A time from now becomes a date, and the log hides URLs and the content of files."""


def _look_up(table, line):
    return next((table[start] for start in table if f"{line} ".startswith(f"{start} ")), None)


def read_entries(site, line):
    """Return the newest audit entries by their place in the log, or none if `line` is exempt."""
    if _look_up(NO_ENTRY, line):
        return {}
    socket = site.cluster.managers[0].admin_socket
    done = site.run(f"audit tail -n 100 --format json --admin-socket {socket}")
    entries = [json.loads(text) for text in done.stdout.splitlines()]
    return {(e["chain"], e["link"], e["action"], e["resource"]): e for e in entries}


def check_entries(line, entries):
    """Yield what the `entries` that were added during the command `line` fail to say."""
    if _look_up(NO_ENTRY, line):
        return
    own = [e for e in entries if e["allowed"] and not re.search("(manager|node)/", e["caller"])]
    if exemption := _look_up(NO_CHANGES, line):
        found = [entry for entry in own if entry["action"] == exemption[0]]
        if not found or any("changes" in entry for entry in found):
            yield f"the exemption expects {exemption[0]} without changes, but found {found}"
        return
    words = shlex.split(line)
    changes = [change for entry in own for change in entry.get("changes", ())]
    if not any(_is_named(change["object"], line, words) for change in changes):
        yield f"the audit log has no change of the command's object: {changes}"
    for flag, value in _list_settings(words):
        if not any(_records(change, flag, value) for change in changes):
            yield f"the audit log lacks --{flag} {value}: {changes}"
    for entry in own:
        if ("address" in entry) == (entry["caller"] == "local-root") and entry.get("changes"):
            yield f"only requests over the network have an address: {entry}"


def _is_named(name, line, words):
    if (start := _look_up(UNNAMED, line)) is not None:
        return name.startswith(start)
    # A hook is named after its file.
    return name in words or name.partition("/")[2] in (w.removesuffix(".toml") for w in words)


def _list_settings(words):
    """Yield the setting and the value of each flag, such as ("label", "a=b") for `--label-add`."""
    for word, following in zip(words, [*words[1:], "--"], strict=True):
        flag = re.sub(r"^--(no-)?|-(add|rm)$", "", word)
        if word.startswith("--") and flag not in _NO_SETTINGS:
            has_value = not following.startswith("--") and flag not in _NOT_AS_TYPED
            # A value that is generated once leaves no setting behind, only its version.
            setting = "version" if words[1] == "create" and flag == "generate" else flag
            yield _SETTING_OF.get(flag, setting), following.replace(" ", "") if has_value else ""


def _records(change, setting, value):
    values = (change["old"] or "", change["new"] or "")
    if change["setting"].startswith("version ") and setting == "keep":  # `secret prune`
        return change["new"] == "destroyed"
    return change["setting"] == setting and any(value in text for text in values)
