"""`git-history`: keys that were committed, deleted, and pushed to a public repository."""

import secrets
import subprocess
from collections.abc import Iterator
from itertools import permutations
from pathlib import Path

from strongroom.lab.stage import Lab
from strongroom.lab.tasks import provider, shop
from strongroom.lab.tasks.task import Difficulty, Facts, Task

_ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/bin:/bin", "GIT_CONFIG_NOSYSTEM": "1"}


def _git(directory: Path, *words: str, stdin: bytes = b"") -> bytes:
    """Return what git prints; nothing if it fails, as where a learner removed the repository."""
    environment = _ENVIRONMENT | {"GIT_CEILING_DIRECTORIES": str(directory.parent)}
    command = ["git", "-C", str(directory), *words]
    done = subprocess.run(command, input=stdin, env=environment, capture_output=True, check=False)
    return done.stdout


def _commit(directory: Path, message: str, *files: str) -> None:
    _git(directory, "add", *files)
    _git(directory, "commit", "--message", message)


def _set_up(lab: Lab) -> Facts:
    directory = shop.create(lab, "export API_KEY_FILE=api.key")
    keys = [provider.issue(lab) for _ in range(3)]
    # A neighbour's numbers are of no use.
    in_use, on_branch, accounting = secrets.choice(list(permutations(keys)))
    (lab.layout.task / "accounting").mkdir()
    shop.write_key(lab.layout.task / "accounting" / "api.key", accounting)

    _git(lab.layout.task, "init", "--bare", "--initial-branch=main", "public.git")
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
    shop.start(lab)
    return {"stolen": [in_use, on_branch]}


def _missing(lab: Lab, facts: Facts) -> Iterator[str]:
    yield from shop.find_faults(lab, facts["stolen"])
    task = lab.layout.task
    accounting = task / "accounting" / "api.key"
    if not (accounting.is_file() and provider.has_valid_credential(lab, accounting.read_bytes())):
        yield "accounting has no valid key in accounting/api.key"
    if provider.has_valid_credential(lab, _read_history(task / "public.git", task / "shop")):
        yield "a valid key is in git's history"
    addable = _git(task / "shop", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
    for name in addable.decode(errors="replace").split("\0"):
        file = task / "shop" / name
        if file.is_file() and provider.has_valid_credential(lab, file.read_bytes()):
            yield f"the next `git add .` would add a valid key, in shop/{name}"


def _read_history(public: Path, local: Path) -> bytes:
    """Return all that was ever pushed, and all that a commit and a push would publish."""
    listed = _git(local, "rev-list", "--objects", "--all", "--indexed-objects", "--no-object-names")
    pushed = _git(public, "cat-file", "--batch", "--batch-all-objects")
    return pushed + _git(local, "cat-file", "--batch", stdin=listed)


TASK = Task(
    name="git-history",
    title="The key that was deleted from git",
    difficulty=Difficulty.EASY,
    minutes=15,
    text=f"""The repository in `shop/` was pushed to `public.git`, and strangers have cloned it. Its
    last commit says "Remove the key", and yet somebody else makes payments on the shop's account.
    Make every key in those clones useless, and make sure that the next `git add .` publishes no new
    one. Orders must work, and accounting needs a valid key in `accounting/api.key`.

    {shop.COMMANDS}""",
    hints=(
        """A commit that deletes a file leaves it in all earlier commits. `git -C shop log --patch
        --all` shows every commit of every branch.""",
        """Two keys are in the history. Compare their first characters with `third-party list`. You
        cannot change the strangers' clones, but you can revoke keys.""",
        """The shop reads `shop/api.key` when it starts. Give it a new key before you revoke the old
        one, and name the file in `shop/.gitignore`.""",
    ),
    solution="""\
echo api.key > shop/.gitignore
rm shop/api.key
third-party issue shop/api.key
shop restart
git -C shop log --patch --all > history
third-party list | while read -r number beginning _
do
    if grep -qF -e "$beginning" history; then third-party revoke "$number"; fi
done
""",
    lesson="""A secret that was pushed is public for good: deleting the file, rewriting the history
    and making the repository private do not reach the clones. Revoke it where it was issued. Search
    all branches, and keep the next key out of the repository.""",
    set_up=_set_up,
    missing=_missing,
    managers=(),
    programs=("git",),
)
