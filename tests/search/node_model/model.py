"""A model of which files may be readable in one mount or volume, and which files must be.

The model cannot always predict the exact files, because an interrupted update might have taken
effect. So `Model.allowed` has all files that may exist. `Model.required` and `Model.replaced` have
the files that must exist.

The model follows docs/design/mounts.md and docs/how-to/nodes.md#leases, and imports no product
code.
"""

from collections.abc import Collection
from dataclasses import dataclass, field
from math import inf

MINUTE_S = 60.0


@dataclass(frozen=True)
class File:
    service_id: str
    target: str
    source: str
    """The name of the secret or template from which this file's content comes."""
    content: str
    uid: int
    gid: int
    mode: int
    lease_s: float = inf
    inserts: tuple[File, ...] = ()

    @property
    def parts(self) -> tuple[File, ...]:
        return self, *self.inserts

    @property
    def reference(self) -> tuple[str, str]:
        return self.source, self.target

    def permits(self, account: int) -> bool:
        """Return whether a process whose uid and gid are both `account` may read this file."""
        bit = 0o400 if account == self.uid else 0o040 if account == self.gid else 0o004
        return bool(self.mode & bit)


@dataclass
class Model:
    members: Collection[int]
    """The uids that may always enter the directory.

    For a mount, this is the service's uid. For a volume, it is every user of the container.
    """
    assigned: Collection[File] = ()
    allowed: dict[File, float] = field(default_factory=dict)
    """The files that are allowed to be readable, each with the deadline for its removal.

    A file that might still be current has an infinite deadline.
    """
    required: set[str] = field(default_factory=set)
    """The file names that must exist with a current value."""
    replaced: dict[File, float] = field(default_factory=dict)
    """Maps each replaced file to the time until which it must remain readable."""
    leases: dict[tuple[str, str], set[float]] = field(default_factory=dict)
    """The lease durations, in seconds, that might apply to each (secret name, file name).

    There can be several. For example, after an interrupted update the agent might use either the
    old or the new duration.
    """
    swapped_leases: dict[tuple[str, str], set[float]] = field(default_factory=dict)
    """The entries of `leases` for replaced files, saved at the moment of replacement.

    The key is (secret name, file name).
    """
    ended: dict[File, str] = field(default_factory=dict)
    """Maps each file that must no longer be readable to the reason, such as "detached"."""

    def list_current(self, target: str | None = None) -> list[File]:
        files = (file for file, until_s in self.allowed.items() if until_s == inf)
        return [file for file in files if target in {None, file.target}]

    def list_sources(self) -> set[str]:
        return {part.source for file in self.allowed for part in file.parts}

    def may_read(self, account: int, file: File) -> bool:
        is_named = any(account in {f.uid, f.gid} for f in self.list_current())
        return (account in self.members or is_named) and file.permits(account)

    def must_read(self, account: int, target: str) -> bool:
        is_named = any(
            all(account in {f.uid, f.gid} for f in self.list_current(t)) for t in self.required
        )
        is_permitted = all(file.permits(account) for file in self.list_current(target))
        return (account in self.members or is_named) and is_permitted

    def may_lapse(self, file: File, silence_s: float) -> bool:
        """Return whether `file` might have been erased because its lease expired.

        `silence_s` is the time since a manager last renewed the node's leases.
        """
        return any(silence_s >= min(self.leases[part.reference]) for part in file.parts)

    def must_lapse(self, file: File, silence_s: float) -> bool:
        return any(silence_s >= max(self.leases[part.reference]) for part in file.parts)

    def assign(self, files: Collection[File], in_mount: Collection[str] = ()) -> None:
        """Record that the agent was told to give `files` to the service.

        The new files need not exist until `update` is called. But secrets that the service no
        longer uses must disappear at once. Changed lease durations also apply at once.

        `in_mount` matters only for a Docker volume, which is a copy of the service's mount and can
        lag behind it. It names the secrets that the mount may still have. The volume may keep those
        too.
        """
        staying = {file.source for file in self.list_current() if _is_continued(file, files)}
        staying.update(in_mount)
        detached = {file.source for file in self.list_current() if not file.inserts} - staying
        self._release_unassigned(files)
        for file in list(self.allowed):
            if all(file.service_id != new.service_id for new in files):
                self._end(file, "removed")
            elif any(p.source in detached and not _is_continued(p, files) for p in file.parts):
                self._end(file, "detached")
        self.assigned = files
        self._offer_swapped_leases(unless=files)
        self._offer_leases(files)
        for file in files:
            for (source, target), leases in self.leases.items():
                if source == file.source:  # also under an earlier name
                    self.leases[source, target] = {min(old_s, file.lease_s) for old_s in leases}
            self.leases[file.reference] = {file.lease_s}

    def update(self, now_s: float, silence_s: float) -> None:
        """Record that the agent has written the assigned files.

        The old files stay readable for one more minute. Files with an expired lease are left out.
        `silence_s` is the time since a manager last renewed the leases.
        """
        files = [file for file in self.assigned if not self.must_lapse(file, silence_s)]
        old = [file for file in self.list_current() if file not in files]
        certain = [
            f for f in old if f.target in self.required and self.list_current(f.target) == [f]
        ]
        self.swapped_leases |= {file.reference: set(self.leases[file.reference]) for file in old}
        self.replaced |= dict.fromkeys(certain, now_s + MINUTE_S)
        self.allowed |= dict.fromkeys(old, now_s + MINUTE_S) | dict.fromkeys(files, inf)
        self.required = {file.target for file in files}

    def update_perhaps(self, files: Collection[File]) -> None:
        """Record an update that might have failed; `files` are the files that it would write.

        Afterwards, each file is allowed to have its old content or its new content.
        """
        self._release_unassigned(files)
        self.allowed |= dict.fromkeys(files, inf)
        self._offer_leases(files)

    def release_swapped(self) -> None:
        """Stop requiring the old files whose secret was swapped for a different secret.

        Suppose that the file `db` holds secret A, and is now assigned secret B. The agent may erase
        A even if it then fails to write B. This does not apply to a new version of the same secret.
        """
        references = {file.reference for file in self.assigned}
        for file in self.allowed:
            if any(part.reference not in references for part in file.parts):
                self._release(file)

    def restart(self, now_s: float) -> None:
        """Record an agent restart, after which old file versions may stay for another minute."""
        self.allowed = {file: max(end_s, now_s + MINUTE_S) for file, end_s in self.allowed.items()}
        self._offer_swapped_leases(unless=self.list_current())

    def pass_time(self, now_s: float, silence_s: float) -> None:
        """Advance the model to `now_s`, and stop requiring files that might have expired.

        `silence_s` is the time since a manager last renewed the leases.

        A replaced file must normally stay readable for a minute. That guarantee ends for all
        replaced files as soon as any lease might have expired.
        """
        self.replaced = {file: end_s for file, end_s in self.replaced.items() if now_s < end_s}
        files = *self.list_current(), *self.assigned  # a new lease counts for the name at once
        self.required -= {file.target for file in files if self.may_lapse(file, silence_s)}
        if any(self.may_lapse(file, silence_s) for file in (*self.allowed, *self.assigned)):
            self.replaced.clear()

    def sweep(self, now_s: float, silence_s: float) -> None:
        """Record that the agent has had a chance to erase expired files, so they must be gone.

        `silence_s` is the time since the last lease renewal.
        """
        for file, until_s in list(self.allowed.items()):
            if self.must_lapse(file, silence_s):
                self._end(file, "lapsed")
            elif now_s >= until_s:
                self._end(file, "replaced")

    def follow_mount(self, mount: Model) -> None:
        """Update this model of a volume, which is a copy of the service's `mount`.

        A secret that must be gone from `mount` must be gone from the volume too.
        """
        sources = mount.list_sources()
        for file in list(self.allowed):
            if any(part.source not in sources for part in file.inserts or (file,)):
                self._end(file, "replaced")

    def _offer_leases(self, files: Collection[File]) -> None:
        """Record in `self.leases` the lease durations that the agent might use, given `files`.

        The agent might apply a new file's duration to every file of the same secret. It might also
        apply that duration to an old file with the same name, if this shortens the old file's
        lease.
        """
        for file in files:
            self.leases.setdefault(file.reference, set())
            for (source, target), leases in self.leases.items():
                if source == file.source or (target == file.target and file.lease_s < max(leases)):
                    leases.add(file.lease_s)

    def _offer_swapped_leases(self, unless: Collection[File]) -> None:
        """Record that old versions of files might expire by their original lease durations again.

        An old version stays readable for a minute after an update. While the service still uses its
        secret, the secret's current lease duration applies. Otherwise the agent may fall back to
        the original duration.

        `unless` lists the files that the service still uses; their secrets are skipped.
        """
        sources = {file.source for file in unless}
        for reference in self.swapped_leases.keys() - {
            file.reference for file in self.list_current()
        }:
            if reference[0] not in sources:
                self.leases[reference] |= self.swapped_leases[reference]

    def _release_unassigned(self, files: Collection[File]) -> None:
        names = {(file.service_id, file.target) for file in files}
        leaving = {file.source for file in self.list_current() if not _is_continued(file, files)}
        for file in self.allowed:
            if (file.service_id, file.target) not in names or any(
                part.source in leaving or not _is_continued(part, files) for part in file.parts
            ):
                self._release(file)

    def _release(self, file: File) -> None:
        self.replaced.pop(file, None)
        if self.allowed[file] == inf:
            self.required.discard(file.target)

    def _end(self, file: File, reason: str) -> None:
        self._release(file)
        del self.allowed[file]
        self.ended.pop(file, None)
        self.ended[file] = reason


def _is_continued(file: File, files: Collection[File]) -> bool:
    """Return whether `file` has a successor in `files`, with the same secret or file name."""
    return any(file.source == new.source or file.target == new.target for new in files)
