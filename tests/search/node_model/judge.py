"""Checks that each test user can read the secret files and sockets that the model predicts."""

from collections.abc import Iterator, Mapping
from typing import Final

from tests.search.node_model import witnesses
from tests.search.node_model.catalogue import MARK, PEM, SECRETS
from tests.search.node_model.model import File
from tests.search.node_model.node import Node
from tests.search.node_model.places import Place
from tests.search.node_model.violations import Violation
from tests.search.node_model.witnesses import ACCOUNTS, Inode

_CURRENT: Final = ("", "/..data")
"""Where a mount has its current files: in its top directory, and in `..data`."""


def find_violations(node: Node) -> Iterator[Violation]:
    for place in node.places.values():
        held: dict[Inode, bytes] = {}
        yield from _judge_descriptors(node, place, held)
        paths = place.list_paths()
        if not place.volume_access:
            yield from _judge_marker(node, place)
        for account in ACCOUNTS:
            found = node.run_as(account, witnesses.read_paths, paths) if paths else {}
            texts = {path: _as_text(held.get(got, got)) for path, got in found.items()}
            yield from _judge_readable(node, place, account, texts)
            yield from _judge_required(place, account, texts)
            if node.agent:
                yield from _judge_socket(node, place, account)


def _as_text(content: bytes) -> str:
    return PEM if b"-----BEGIN" in content else content.decode("latin-1")


def _judge_readable(
    node: Node, place: Place, account: str, texts: Mapping[str, str]
) -> Iterator[Violation]:
    model, current = place.model, place.model.list_current()
    current_directories = {f"{place.path}{directory}" for directory in _CURRENT}
    readable = {
        (f.target, f.content) for f in model.allowed if model.may_read(ACCOUNTS[account], f)
    }
    for path, text in texts.items():
        directory, _, name = path.rpartition("/")
        is_own = name.startswith("..")  # the agent's: a manifest, or a file on its way to its name
        if is_own and MARK not in text and text != PEM:
            continue
        is_current = directory in current_directories and not is_own
        candidates = current if is_current else model.allowed
        files = [f for f in candidates if f.content == text and (is_own or f.target == name)]
        is_on_host = place.volume_access and path.startswith(str(place.second_path))
        if files and not is_on_host and any((file.target, text) in readable for file in files):
            continue
        if text or is_current:
            kind = "outsider-reads" if files else _explain(node, place, name, text, is_current)
            yield Violation(kind, f"{account} reads {text!r} in {path[len(str(node.root)) + 1 :]}")


def _explain(node: Node, place: Place, name: str, text: str, is_current: bool) -> str:
    """Classify a secret file that is readable but should not be; return a violation code.

    For example, "lapsed-readable" means that the file's lease has expired. `name` and `text` are
    the file's name and content, and `place` is its mount or volume. `is_current` is true if the
    file was found among the newest set of files there.
    """
    model = place.model
    ended = [file for file in model.ended if (file.target, file.content) == (name, text)]
    if not ended or any((file.target, file.content) == (name, text) for file in model.allowed):
        return "wrong-content"
    file = ended[-1]
    is_assigned = any(new.source == file.source for new in model.assigned)
    if is_current and not is_assigned and model.must_lapse(file, node.silence_s):
        return "lease-cancelled"
    if model.ended[file] == "detached":
        return "detached-in-place" if is_current else "detached-in-old-set"
    return f"{model.ended[file]}-readable"


def _judge_required(place: Place, account: str, texts: Mapping[str, str]) -> Iterator[Violation]:
    model, number = place.model, ACCOUNTS[account]
    for target in sorted(model.required):
        for name in (f"{directory}/{target}" for directory in _CURRENT):
            if not texts.get(f"{place.path}{name}") and model.must_read(number, target):
                yield Violation("file-missing", f"{account} cannot read {place.path.name}{name}")
    for file in model.replaced if number in model.members else ():
        if file.permits(number) and file.content not in texts.values():
            detail = f"{account} finds {file.content!r} nowhere in {place.path.name}"
            yield Violation("minute-cut-short", detail)


def _judge_marker(node: Node, place: Place) -> Iterator[Violation]:
    """Check that the marker file `..incomplete` exists in `place` if a secret file has vanished.

    The marker stops programs from starting. Only files that were once delivered can count as
    vanished. The check lists the real directory, because the model cannot always know whether a
    file was erased.
    """
    files = node.catalogue.list_files(place.service)
    names = {path.name for path in place.path.glob("..data/*")}
    assigned = {(file.service_id, file.target) for file in files}
    present = {(f.service_id, f.target) for f in place.model.assigned if f.target in names}
    place.delivered = (place.delivered | present) & assigned
    if "..incomplete" in names:
        if node.must_be_updated(place.service):
            yield Violation("marker-stays", f"{place.path.name} is marked as incomplete")
    elif names and (lost := sorted(target for _, target in place.delivered - present)):
        yield Violation("marker-missing", f"{place.path.name} has lost {', '.join(lost)}")


def _judge_socket(node: Node, place: Place, account: str) -> Iterator[Violation]:
    """Request secrets as `account` from the workload socket of `place`; yield any violations.

    A volume's socket must serve every account that may read the volume's files. A mount's socket
    must serve only the service's own account.
    """
    model = node.places[place.service].model
    is_admitted = account == place.service
    if place.volume_access:
        is_admitted = File("", "", "", "", *place.volume_access).permits(ACCOUNTS[account])
    known = [file for file in (*model.allowed, *model.ended) if file.content != PEM]
    names = sorted({*SECRETS, *(file.target for file in known)})
    if is_admitted and account != place.service:
        names = sorted(model.required)[
            -1:
        ]  # it gets the service's responses, and requests are slow
    found = node.run_as(account, witnesses.read_from_socket, str(place.socket), names)
    for name, content in found.items():
        text = _as_text(content)
        detail = f"{account} gets {text!r} as {name} from the socket of {place.path.name}"
        files = [
            f for f in model.list_current() if name in {f.target, f.source} and f.content == text
        ]
        if not is_admitted:
            yield Violation("outsider-reads", detail)
        elif all(model.must_lapse(file, node.silence_s) for file in files):
            is_assigned = len(files) == 1 and files[0] in model.assigned
            yield Violation(
                "socket-serves-lapsed" if is_assigned else "socket-serves-other", detail
            )
    if not is_admitted or (node.is_hindered(place) if place.volume_access else place.is_unreadable):
        return
    for target in sorted(model.required):
        its_names = set.intersection(
            *({target, file.source} for file in model.list_current(target))
        )
        for name in sorted(its_names.intersection(names) - found.keys()):
            if model.list_current(target)[0].content != PEM:
                yield Violation("socket-refuses", f"{account} gets no {name} of {place.path.name}")


def _judge_descriptors(
    node: Node, place: Place, contents: dict[Inode, bytes]
) -> Iterator[Violation]:
    """Check what test programs can read through the secret files that they hold open.

    Yield a violation if a removed file was not emptied, or if a current file lost its content.

    The contents are also saved in `contents`, by inode, for later checks. Those checks cannot open
    a file themselves while a program has a write lease (F_SETLEASE) on it.
    """
    for held in place.descriptors:
        content, inode, names = node.run_as(held.account, witnesses.read_descriptor, held.fd)
        contents[inode], text = content, _as_text(content)
        detail = f"{held.account} reads {text!r} in its open {place.path.name}/{held.target}"
        is_allowed = names and any(file.content == text for file in place.model.allowed)
        if text and not (is_allowed or held.is_busy or held.is_orphaned):
            yield Violation("descriptor-not-emptied", detail)
        if held.unchanged and held.unchanged.content not in {text, PEM}:
            yield Violation("descriptor-emptied", detail)
