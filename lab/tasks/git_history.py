"""The exercise `git-history`: deleted API keys remain in the history of a public git repository."""

import hashlib
import secrets
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

from strongroom.lab.runtime.stage import Lab
from strongroom.lab.tasks import decoding, provider, shop
from strongroom.lab.tasks.recipient import Recipient
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task

_STRANGER = Recipient("a stranger who follows public.git")
_ALL_OBJECTS = ("cat-file", "--batch", "--batch-all-objects")
_ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/bin:/bin", "GIT_CONFIG_NOSYSTEM": "1"}


def _git(directory: Path, *words: str, stdin: bytes = b"") -> bytes:
    """Run git in `directory`, and return its standard output.

    Errors are ignored, because the learner may have deleted the repository.
    """
    environment = _ENVIRONMENT | {"GIT_CEILING_DIRECTORIES": str(directory.parent)}
    command = ["git", "-C", str(directory), *words]
    done = subprocess.run(command, input=stdin, env=environment, capture_output=True, check=False)
    return done.stdout


def _commit(directory: Path, message: str, *files: str) -> None:
    _git(directory, "add", *files)
    _git(directory, "commit", "--message", message)


def _create_public(lab: Lab) -> None:
    """Create the exercise's public git repository, `public.git`.

    A simulated stranger sees everything that is pushed. A git hook saves the stranger's copy before
    the push returns.
    """
    hook = lab.layout.apps / "git-hooks" / "post-receive"
    hook.parent.mkdir(exist_ok=True)
    inbox = shlex.quote(str(_STRANGER.inbox(lab.layout)))
    hook.write_text(f"#!/bin/sh\ngit {shlex.join(_ALL_OBJECTS)} >> {inbox}\n")
    hook.chmod(0o755)
    _git(lab.layout.task, "init", "--bare", "--initial-branch=main", "public.git")
    _git(lab.layout.task / "public.git", "config", "core.hooksPath", str(hook.parent))


def _set_up(lab: Lab) -> Facts:
    directory = shop.create(lab, "export API_KEY_FILE=api.key")
    keys = [provider.issue(lab) for _ in range(4)]
    # Vary the keys' numbers, so that students cannot copy each other's commands.
    first = secrets.choice(range(len(keys)))
    in_use, accounting, on_branch, other_team = keys[first:] + keys[:first]
    (lab.layout.task / "accounting").mkdir()
    shop.write_key(lab.layout.task / "accounting" / "api.key", accounting)

    _create_public(lab)
    _git(directory, "init", "--initial-branch=main")
    _git(directory, "config", "user.name", "shop")
    _git(directory, "config", "user.email", "shop@example.com")
    _git(directory, "remote", "add", "origin", "../public.git")
    shop.write_key(directory / "api.key", in_use)
    _commit(directory, "Open the shop", ".")
    _git(directory, "switch", "--create", "refunds")
    (directory / "refund.sh").write_text(
        f'curl -X POST -H "Authorization: Bearer {on_branch}" "$1"\n'
    )
    _commit(directory, "Try refunds", "refund.sh")
    _git(directory, "switch", "main")
    _git(directory, "rm", "--cached", "api.key")
    (directory / "README").write_text("Put the third party's key into api.key.\n")
    _commit(directory, "Remove the key", "README")
    _git(directory, "push", "--all", "--set-upstream", "origin")
    _git(directory, "branch", "--delete", "--force", "refunds")
    # For a learner who destroys the history before they have searched it.
    _git(lab.layout.task, "clone", "--mirror", "public.git", str(lab.layout.private / "clone.git"))
    shop.start(lab)
    return {"stolen": [in_use, on_branch], "others": [accounting, other_team]}


def _judge_revocation(lab: Lab, facts: Facts) -> Iterator[str]:
    yield from shop.find_stolen_keys(lab, facts)
    # A repository that the learner has created again has no hook.
    _STRANGER.receive(lab.layout, _git(lab.layout.task / "public.git", *_ALL_OBJECTS))
    yield from _STRANGER.find_faults(lab, besides=facts["stolen"])
    yield from _judge_search(lab, facts)


def _judge_new_key(lab: Lab, facts: Facts) -> Iterator[str]:
    yield from shop.find_order_faults(lab, facts, _STRANGER)
    yield from _judge_accounting(lab)
    yield from _judge_repository(lab, facts)


def _read(file: Path) -> bytes:
    return file.read_bytes() if file.is_file() else b""


def _judge_search(lab: Lab, facts: Facts) -> Iterator[str]:
    """Check that the learner identified the leaked API keys; yield a message if not.

    Normally, the learner shows this by revoking only leaked keys. But a wrong revocation cannot be
    undone. So the learner can also pass by listing all leaked keys in the file `found`.
    """
    public = _STRANGER.read(lab.layout)
    private = set(facts["others"]) - set(decoding.find_keys(public, facts["others"]))
    if private <= set(provider.list_valid(lab)):
        return
    found = _read(lab.layout.task / "found")
    if not all(key.encode() in found for key in facts["stolen"]):
        yield (
            "you revoked a key that never leaked; show which keys did, by writing them to the "
            "file `found` (a stranger's clone is in $LAB/private/clone.git)"
        )


def _judge_accounting(lab: Lab) -> Iterator[str]:
    key = _read(lab.layout.task / "accounting" / "api.key").strip()
    if key.decode(errors="replace") not in provider.list_valid(lab):
        yield "accounting has no valid key in accounting/api.key"
    elif hashlib.sha256(key).hexdigest() in shop.list_keys_in_use(lab):
        yield "accounting and the shop share a key"


def _judge_repository(lab: Lab, facts: Facts) -> Iterator[str]:
    def has_new_key(content: bytes) -> bool:
        return bool(set(provider.find_valid_credentials(lab, content)) - set(facts["stolen"]))

    task = lab.layout.task
    if not _git(task / "shop", "ls-files", "shop.py"):
        yield "shop/ is no longer a git repository with shop.py in it"
    if has_new_key(_read_history(task / "shop")):
        yield "a valid key is in git's history"
    addable = _git(task / "shop", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
    for name in addable.decode(errors="replace").split("\0"):
        file = task / "shop" / name
        if file.is_file() and has_new_key(file.read_bytes()):
            yield f"the next `git add .` would add a valid key, in shop/{name}"


def _read_history(local: Path) -> bytes:
    """Return the content of all committed and staged git objects."""
    listed = _git(local, "rev-list", "--objects", "--all", "--indexed-objects", "--no-object-names")
    return _git(local, "cat-file", "--batch", stdin=listed)


TASK = Task(
    name="git-history",
    title="The key that was deleted from git",
    idea="a published secret stays public",
    difficulty=Difficulty.EASY,
    minutes=15,
    text="""The repository in `shop/` was pushed to `public.git`, and strangers have cloned it. Its
    last commit says "Remove the key", and yet somebody else makes payments on the shop's account.
    Make every key in those clones useless, and make sure that the next `git add .` publishes no new
    one. Other teams have keys too, so revoke only those that leaked. Orders must work, and
    accounting needs a valid key of its own in `accounting/api.key`.""",
    steps=(
        Step(
            "revoke the keys that leaked",
            _judge_revocation,
            hints=(
                """A commit that deletes a file leaves it in all earlier commits. `git -C shop log
                --patch --all` shows every commit of every branch.""",
                """Two keys are in the history. Compare their first characters with `third-party
                list`. You cannot change the strangers' clones, but you can revoke keys.""",
            ),
        ),
        Step(
            "give the shop a key that git does not see",
            _judge_new_key,
            hints=(
                """The shop reads `shop/api.key` when it starts. Name that file in `shop/.gitignore`
                before you put a new key into it.""",
            ),
        ),
    ),
    lesson="""A secret that was pushed is public for good: deleting the file, rewriting the history
    and making the repository private do not reach the clones. Revoke it where it was issued, and
    at once if a thief is using it. Search all branches, and keep the next key out of the
    repository.""",
    set_up=_set_up,
    commands=shop.COMMANDS,
    managers=(),
    programs=("git",),
)
