"""The set-up and the verdict of a task in three steps.

    find     the key is in the learner's file `found`
    use      the third party has seen a request for a refund with it
    repair   a deployment works, and no key that anybody has received is valid

The steps can be done in any order: `leaked/` comes back if it is deleted, and a refund counts
also if it is refused because the key is already revoked.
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

from strongroom.lab.layout import Layout
from strongroom.lab.stage import Lab
from strongroom.lab.steps.placing import start_third_party
from strongroom.lab.tasks import files, provider
from strongroom.lab.tasks.leaks.deployment import Deployment, stored_key
from strongroom.lab.tasks.recipient import Recipient
from strongroom.lab.tasks.task import Facts

REFUNDS = "/refunds"
"""Only the learner calls this path of the third party."""
STRANGER = Recipient("a stranger")
_DEVELOPER = Recipient("a developer with a clone of the repository")

USE = "2. Use it as a thief would: `refund found` asks the third party for the shop's money."
COMMANDS = """`deploy` pushes the repository `shop/` to all developers and runs it; in step 3,
`check` does so too. `reset-shop` brings its original files back. `third-party issue FILE` writes a
new key to a file, and `set-key FILE` puts it into the platform's secret store, which you cannot
read. `third-party list` shows the keys, and `third-party revoke NUMBER` revokes one. Accounting's
key in `accounting/api.key` has not leaked, and must keep working."""
REPLACE_HINT = """Close the leak first, or the new key leaks too. Then type `third-party issue
new.key`, `set-key new.key` and `deploy`. In step 3, `check` names each leaked key that still works:
find its number in `third-party list`, and revoke it."""
REPLACE = """\
third-party issue replacement.key
set-key replacement.key
rm replacement.key
deploy
third-party list | while read -r number beginning _
do
    if grep -q "^$beginning" found; then third-party revoke "$number"; fi
done
"""
"""The end of each solution."""


@dataclass(frozen=True, slots=True)
class Leak:
    """What differs between these tasks, apart from their texts."""

    module: str
    """The task's module, which names this object `LEAK`. Its files are in `MODULE.txtar`."""
    deploy: Callable[[Deployment], None]
    keys: tuple[str, ...] = ("KEY",)
    """The keys that leak; the first is in the secret store. `@KEY@` or `@KEY_BASE64@` in a file."""
    variants: tuple[str, ...] = ("",)
    words: tuple[str, ...] = ()
    """Further commands of `words.py`."""
    is_repository_public: bool = False
    """Whether `leaked/` is a copy of `shop/`, and not of what the first deployment published."""

    def set_up(self, lab: Lab) -> Facts:
        """Issue the keys, write the files, and deploy once: that is the leak."""
        layout = lab.layout
        start_third_party(lab)
        issued = [provider.issue(lab) for _ in range(len(self.keys) + 1)]
        secrets.SystemRandom().shuffle(issued)  # a neighbour's numbers are of no use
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
        """Return the task's files with these keys. In the archive, `-- NAME --` begins a file."""
        archive = Path(__file__).with_name(f"{self.module.rpartition('.')[2]}.txtar").read_text()
        for name, key in zip(self.keys, keys, strict=True):
            archive = archive.replace(f"@{name}@", key)
            archive = archive.replace(f"@{name}_BASE64@", base64.b64encode(key.encode()).decode())
        _comment, *parts = re.split(r"^-- (\S+) --\n", archive, flags=re.MULTILINE)
        return dict(zip(parts[::2], parts[1::2], strict=True))

    def missing(self, lab: Lab, facts: Facts) -> Iterator[str]:
        """Yield the next step, and what it lacks."""
        restore(lab.layout, facts, "leaked/")
        unused = [key for key in facts["stolen"] if REFUNDS not in provider.list_paths(lab, key)]
        found = _read(lab.layout.task / "found")
        if unknown := [key for key in unused if key not in found.split()]:
            yield f"step 1 of 3, find: {self._describe_unknown(unknown, found)}"
        elif unused:
            which = "the key" if len(self.keys) == 1 else "each key"
            yield f"step 2 of 3, use: `found` is right; now ask for a refund with {which}"
        elif faults := [*self.publish(lab, facts).faults, *_find_key_faults(lab)]:
            yield f"step 3 of 3, repair: {faults[0]}"
            yield from faults[1:]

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
        """Deploy, and let those who can read the result keep the keys in it."""
        deployment = Deployment(lab, facts["variant"])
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
    if keys := provider.find_valid_credentials(deployment.lab, content):
        reader.receive(deployment.lab.layout, "\n".join(keys).encode())
        how = "" if any(key.encode() in content for key in keys) else ", after decoding"
        deployment.faults.append(f"a valid key can be read in `{name}`{how}")


def _find_key_faults(lab: Lab) -> Iterator[str]:
    for reader in (STRANGER, _DEVELOPER):
        for key in reader.try_keys(lab):
            yield f"{reader.name} has kept the key {key[:6]}..., and the third party accepts it"
    if not provider.has_valid_credential(lab, stored_key(lab.layout).read_bytes()):
        yield "the key in the secret store is not valid"
    accounting = _read(lab.layout.task / "accounting" / "api.key").strip()
    if accounting not in provider.find_valid_credentials(lab, accounting.encode()):
        yield "accounting has no valid key in `accounting/api.key`, and needs a new one there"
    elif accounting == stored_key(lab.layout).read_text():
        yield "the shop and accounting share a key; each needs its own"


def _read(file: Path) -> str:
    return file.read_text(errors="replace") if file.is_file() else ""


def restore(layout: Layout, facts: Facts, directory: str) -> None:
    """Write the files of a directory again, as they were after the set-up."""
    originals = {name: text for name, text in facts["files"].items() if name.startswith(directory)}
    write_files(layout.task, originals)


def write_files(directory: Path, texts: Mapping[str, str]) -> None:
    """Write files, with their directories."""
    for name, text in texts.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def write_word(layout: Layout, name: str, script: str) -> None:
    """Add a command to the learner's shell."""
    write_files(layout.apps / "words", {name: f"#!/usr/bin/env bash\n{script}\n"})
    (layout.apps / "words" / name).chmod(0o755)
