"""The setup and the steps that all exercises about a leaked API key share.

Each step is complete when the following is true:

    find     the learner has written the leaked key to the file `found`
    use      the third party has received a refund request with the leaked key
    close    a deployment works, and publishes no key
    renew    the secret store has a valid key that has not leaked
    revoke   every key that has leaked is revoked

The learner can do the steps in any order. Three rules make this possible:

- The directory `leaked/`, which holds the leaked files, is recreated if it was deleted.
- A refund request counts even if its key is already revoked.
- The application's payments may fail until the learner stores a new key.
"""

import base64
import re
import secrets
import shlex
import shutil
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from strongroom.lab.machine.layout import Layout
from strongroom.lab.runtime.stage import Lab
from strongroom.lab.steps.placing import start_third_party
from strongroom.lab.tasks import files, provider
from strongroom.lab.tasks.decoding import find_keys, shows_part
from strongroom.lab.tasks.files import read_answer
from strongroom.lab.tasks.leaks.deployment import Deployment, stored_key
from strongroom.lab.tasks.recipient import Recipient
from strongroom.lab.tasks.task import Facts, Step

REFUNDS = "/refunds"
"""The URL path for refunds in the third party's API.

A request to this path proves that the learner has used a leaked API key.
"""
STRANGER = Recipient("a stranger")
_DEVELOPER = Recipient("a developer with a clone of the repository")

DEPLOY = {"deploy": "pushes all of shop/ to the developers, and runs it"}
_LIST = {"third-party list": provider.COMMANDS["third-party list"]}
_WHEN_TO_REVOKE = """The thief can take refunds, so you may revoke the leaked key now and accept
the outage. Close the leak before you store a new key: `check` deploys too."""
_WHERE_TO_LOOK = """`check` names each file that shows a key. If you have put a key into `shop/`
yourself, move it out. Otherwise, close the original leak."""


@dataclass(frozen=True, slots=True)
class Leak:
    """The settings and shared logic of one exercise about a leaked key."""

    module: str
    """The name of the Python module that defines the exercise.

    That module must store this object in its global variable `LEAK`. The exercise's files are in an
    archive beside the module: for example, `ci_log.txtar` for `ci_log.py`.
    """
    deploy: Callable[[Deployment], None]
    keys: tuple[str, ...] = ("KEY",)
    """A name for each API key that leaks in this exercise.

    The exercise's files use the names as placeholders. For the name `KEY`, `@KEY@` becomes a new
    key, and `@KEY_BASE64@` becomes that key in base64. The first key is also put into the simulated
    secret store.
    """
    variants: tuple[str, ...] = ("",)
    words: tuple[str, ...] = ()
    """The names of this exercise's extra shell commands, which `words.py` implements."""
    is_repository_public: bool = False
    """Whether the leaked files are the application's source files, rather than its output."""

    def set_up(self, lab: Lab) -> Facts:
        """Create API keys, write the exercise's files, and run a deployment that leaks the keys."""
        layout = lab.layout
        start_third_party(lab)
        issued = [provider.issue(lab) for _ in range(len(self.keys) + 1)]
        secrets.SystemRandom().shuffle(issued)  # so students cannot copy the keys' numbers
        accounting, *stolen = issued
        files.write_private(stored_key(layout), stolen[0])
        originals = self.load_files(stolen) | {"accounting/api.key": accounting}
        write_files(layout.task, originals)
        variant = secrets.choice(self.variants)
        first = Deployment(lab, variant)
        self.deploy(first)
        if self.is_repository_public:
            first.public = {name: content.decode() for name, content in first.read_shop().items()}
        STRANGER.receive(layout, "\n".join(stolen).encode())
        originals |= {f"leaked/{name}": text for name, text in first.public.items()}
        write_files(layout.task, originals)

        place = map(str, (layout.state, layout.runtime, layout.first_port))
        program = shlex.join([sys.executable, "-P", "-m", f"{__package__}.words", *place])
        for word in ("deploy", "refund", "reset-shop", "set-key", *self.words):
            write_word(layout, word, f'exec {program} {word} "$@"')
        return {"module": self.module, "stolen": stolen, "variant": variant, "files": originals}

    def load_files(self, keys: list[str]) -> dict[str, str]:
        """Return the exercise's files by name, with the given API keys filled in.

        The files are read from the exercise's `.txtar` archive, in which a line `-- NAME --` starts
        each file.
        """
        archive = Path(__file__).with_name(f"{self.module.rpartition('.')[2]}.txtar").read_text()
        for name, key in zip(self.keys, keys, strict=True):
            archive = archive.replace(f"@{name}@", key)
            archive = archive.replace(f"@{name}_BASE64@", base64.b64encode(key.encode()).decode())
        _comment, *parts = re.split(r"^-- (\S+) --\n", archive, flags=re.MULTILINE)
        return dict(zip(parts[::2], parts[1::2], strict=True))

    def create_find_step(self, text: str, *hints: str) -> Step:
        """Return the exercise step in which the learner finds the leaked API keys."""
        goal = "find the key" if len(self.keys) == 1 else "find the keys"
        return Step(goal, self._judge_found, hints, text, _LIST, is_prerequisite=True)

    def create_close_step(self, text: str, hint: str) -> Step:
        """Return the exercise step in which the learner stops the application from leaking keys.

        `text` is the step's instruction.
        """
        commands = DEPLOY | {
            "reset-shop": "brings the original files back",
            **_LIST,
            "third-party revoke NUMBER": "revokes a key; accounting's must keep working",
        }
        text = f"{text} {_WHEN_TO_REVOKE}"
        hints = (f"{_WHERE_TO_LOOK} {hint}",)
        return Step("close the leak", self._judge_deployment, hints, text, commands, can_leak=True)

    def _judge_found(self, lab: Lab, facts: Facts) -> Iterator[str]:
        restore(lab.layout, facts, "leaked/")
        found = read_answer(lab.layout.task / "found")
        unused = _list_unused(lab, facts)
        if unknown := [key for key in unused if key not in found.split()]:
            yield self._describe_unknown(unknown, found)
        elif unused and set(found.split()) - set(facts["stolen"]):
            yield "`found` has more than this step asks for; remove other keys and other text"

    def _judge_deployment(self, lab: Lab, facts: Facts) -> Iterator[str]:
        yield from self.publish(lab, facts).faults

    def _describe_unknown(self, unknown: list[str], found: str) -> str:
        if any(key in found for key in unknown):
            return (
                "`found` has other text around the key; "
                "each key is 40 characters long, and needs a line of its own"
            )
        if len(unknown) < len(self.keys):
            return "you have found a key, but another one is in `leaked/`"
        if any(provider.KEY.fullmatch(word) for word in found.split()):
            return "`found` has a key, but not the right one; compare it with `third-party list`"
        return "the file `found` does not contain a key from `leaked/` in clear text"

    def publish(self, lab: Lab, facts: Facts) -> Deployment:
        """Deploy the learner's application, and record which API keys it leaks.

        Both the source files and the published files are searched for keys.
        """
        deployment = Deployment(lab, facts["variant"])
        if deployment.key not in provider.list_valid(lab):
            deployment.revoked = [deployment.key, *facts["stolen"]]
        public = lab.layout.task / "public"
        with files.locked(public):
            try:
                self.deploy(deployment)
            except OSError as error:
                deployment.faults.append(f"the deployment fails ({error}); see `reset-shop`")
            for name, content in deployment.read_shop().items():
                _disclose(deployment, _DEVELOPER, f"shop/{name}", content)
            for name, text in deployment.public.items():
                _disclose(deployment, STRANGER, f"public/{name}", text.encode())
            shutil.rmtree(public, ignore_errors=True)
            write_files(public, deployment.public)
        return deployment


def _disclose(deployment: Deployment, reader: Recipient, name: str, content: bytes) -> None:
    valid = provider.find_valid_credentials(deployment.lab, content)
    if valid:
        reader.receive(deployment.lab.layout, "\n".join(valid).encode())
    if keys := valid or find_keys(content, deployment.revoked):
        which = provider.describe_key_in(deployment.lab, content, deployment.revoked)
        how = "" if any(shows_part(content, key) for key in keys) else ", after decoding"
        deployment.faults.append(f"{which} can be read in `{name}`{how}")


def _list_unused(lab: Lab, facts: Facts) -> list[str]:
    return [key for key in facts["stolen"] if REFUNDS not in provider.list_paths(lab, key)]


def _judge_use(lab: Lab, facts: Facts) -> Iterator[str]:
    if _list_unused(lab, facts):
        which = "the key" if len(facts["stolen"]) == 1 else "each key"
        yield f"the third party has seen no request for a refund with {which}"


def _judge_stored_key(lab: Lab, _facts: Facts) -> Iterator[str]:
    key = stored_key(lab.layout).read_text()
    copies = b"\n".join(reader.read(lab.layout) for reader in (STRANGER, _DEVELOPER))
    if key not in provider.list_valid(lab):
        yield "the key in the secret store is not valid"
    elif key in provider.find_valid_credentials(lab, copies):
        yield "the key in the secret store has leaked"
    elif key == _read_accounting_key(lab):
        yield "the shop and accounting share a key; each needs its own"


def _judge_revocation(lab: Lab, _facts: Facts) -> Iterator[str]:
    holders = {key: reader for reader in (_DEVELOPER, STRANGER) for key in reader.try_keys(lab)}
    for key, reader in holders.items():
        yield f"{reader.name} has kept the key {key[:6]}..., and the third party accepts it"
    accounting = _read_accounting_key(lab)
    if accounting not in provider.list_valid(lab):
        yield "accounting has no valid key in `accounting/api.key`, and needs a new one there"


USE_STEP = Step(
    "ask for a refund",
    _judge_use,
    hints=("Type `refund found`.",),
    text="Use what you have found as a thief would.",
    commands={"refund found": "asks the third party for the shop's money"},
    is_prerequisite=True,
)
RENEW_STEP = Step(
    "deploy a new key",
    _judge_stored_key,
    hints=("Type `third-party issue new.key`, `set-key new.key` and `deploy`.",),
    text="""The shop gets its key from the platform's secret store, which you cannot read. Put a new
    key there.""",
    commands={
        "third-party issue FILE": provider.COMMANDS["third-party issue FILE"],
        "set-key FILE": "puts the key in a file into the secret store",
        **DEPLOY,
    },
)
REVOKE_STEP = Step(
    "revoke what has leaked",
    _judge_revocation,
    hints=(
        """`check` names each leaked key that still works. Find its number in `third-party list`,
        and revoke it.""",
    ),
    text="""Make every leaked key useless. Accounting's key in `accounting/api.key` has not leaked,
    and must keep working.""",
    commands=_LIST | {"third-party revoke NUMBER": provider.COMMANDS["third-party revoke NUMBER"]},
)


def _read_accounting_key(lab: Lab) -> str:
    return read_answer(lab.layout.task / "accounting" / "api.key").strip()


def restore(layout: Layout, facts: Facts, directory: str) -> None:
    """Undo the learner's edits in `directory`, a subdirectory of the exercise's directory.

    The original files come from `facts`, where the exercise's setup saved them.
    """
    originals = {name: text for name, text in facts["files"].items() if name.startswith(directory)}
    write_files(layout.task, originals)


def write_files(directory: Path, texts: Mapping[str, str]) -> None:
    """Write each text in `texts` to its path under `directory`, creating parent directories."""
    for name, text in texts.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def write_word(layout: Layout, name: str, script: str) -> None:
    """Install a bash script as a command ("word") that the learner can run by typing `name`."""
    write_files(layout.apps / "words", {name: f"#!/usr/bin/env bash\n{script}\n"})
    (layout.apps / "words" / name).chmod(0o755)
