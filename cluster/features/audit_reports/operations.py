"""Lets operators read and verify the audit log, its export files and signed checkpoints.

Changes to the audit log must be detectable, even if the attacker can write to the store. So audit
entries are stored in *audit records*, which form hash *chains*. The audit records also say which
data the store should contain.

- `AuditQuery` searches the log, and checks the store's data against the chains.
- `AuditArchives` reads the export files, to which a *trim* moves old audit records.
- `AuditStatements` checks whether the history has changed since an operator last looked.

If the whole store is rolled back, the chains still look intact. To detect that, an operator saves a
*signed checkpoint* outside the cluster. The code calls it a *statement*. A plain *checkpoint* is
something else: the stored record of where the last trim ended.

Reading the audit log is itself audited first. A verification here only reports contradictions.
Acting on them is left to the manager's startup check and its background audit duty. No audit entry
has a field that could hold a secret value.

`store.audit_export` defines the export files, which only root on the manager can read.
`pki.audit_statement` defines the statement's file and verifies its signature. Source: ADR 0011.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass, fields
from hashlib import sha256
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.fair_slots import FairSlots
from strongroom.cluster.control.issuing import trust_bundle
from strongroom.cluster.control.policy import Action, Principal, Resource, authorize
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.features.audit_reports import former_authorities, subjects
from strongroom.cluster.features.audit_reports.deliveries import Delivery, DeliveryNames
from strongroom.cluster.features.audit_reports.reused_names import NameReuse
from strongroom.cluster.host.system import Clock, iso_time
from strongroom.cluster.pki.audit_statement import AuditStatement, StatedHead, verify_statement
from strongroom.cluster.protocol.api import audit as api
from strongroom.cluster.protocol.api.audit import MAX_ENTRIES
from strongroom.cluster.protocol.api.copied import copy_fields
from strongroom.cluster.protocol.audit_changes import ANY_NAME
from strongroom.cluster.protocol.errors import AuditChainBroken, InvalidRequest, Unavailable
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store import audit_export
from strongroom.cluster.store.audit_chain import open_audit_record
from strongroom.cluster.store.audit_index import MAX_RUN, AuditIndex, Place, Placed
from strongroom.cluster.store.records.audit import AuditCheckpointRecord, AuditEntry, AuditRecord
from strongroom.cluster.store.records.codec import encode
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.start_check import ChainSummary, checkpoint_of, summarize_chains
from strongroom.cluster.store.steps import Write
from strongroom.cluster.store.view import AUDIT

RESOURCE: Final = Resource("audit")
SCAN_RECORDS: Final = 2_000
"""The maximum number of audit records per request. Clients continue with `cursor`."""
MIN_RUN: Final = 20
"""The fewest audit records to fetch at once, because each fetch is a request to the engine."""
PAGE_CHANGE_BYTES: Final = 2 * 1024 * 1024
"""A page ends once its entries' lists have this size, because clients refuse a huge response."""
AUDIT_INTERVAL_S: Final = 600.0
"""The minimum time between audit entries for the same query by the same caller.

Without this limit, `audit tail --follow` would mostly show its own polling requests.
"""
MAX_REMEMBERED_QUERIES: Final = 256
READERS: Final = 16
"""The maximum number of concurrent audit reads on one manager."""
VERIFIERS: Final = 6
"""The maximum number of running or queued verifications of the audit log.

They run one at a time, and each reads the whole store.
"""
RESERVED: Final = 2
"""The number of slots for concurrent audit requests that only admins may use.

It applies to `READERS` and to `VERIFIERS` separately. Without it, any reader of the audit log could
shut admins out by sending many requests.
"""
_TERM: Final = re.compile(r"[A-Za-z0-9._:/@\[\]-]{1,200}")
_END: Final = 2**62
"""A cursor beyond the end of any audit log, at which a newest-first search starts."""

RECORDS_AT_ONCE: Final = 200
Sign = Callable[[AuditStatement], bytes]
"""A function that signs an audit checkpoint as this manager, and returns the file content."""


@dataclass(frozen=True, slots=True)
class AuditFilter:
    """The conditions of an audit log search. An entry must match every field that is set."""

    since: float | None = None
    """The earliest time to match, in Unix seconds by the writing manager's clock."""
    until: float | None = None
    caller: str = ""
    """The caller's identity to match, in full or as a suffix such as `operator/alice`.

    `node/NAME` also matches deliveries to that node, and its renewals of certificates. An IP
    address matches the requests that came from it.
    """
    action: str = ""
    """The action to match, such as `secret.rotate`, or one of its words: `secret` or `rotate`.

    The word `config` also matches deliveries of configs to nodes. If the word is the kind of
    the object in `resource`, it matches every action on that object, such as `hook.use`.
    """
    resource: str = ""
    """The resource to match, such as `secret/db`, or only its type or its name: `secret` or `db`.

    Entries that involve the resource indirectly match too. For a secret, these are:

    - any entry that changed the secret, such as an automatic retirement;
    - deliveries of the secret to a node;
    - comparisons of the secret with a given value;
    - service changes that add or remove the secret;
    - merged refusals that list the secret, or whose list of secrets was cut.
    """
    request_id: str = ""
    """The request id to match, or its beginning."""
    refused: bool = False

    def __post_init__(self) -> None:
        for name in ("caller", "action", "resource", "request_id"):
            text = getattr(self, name)
            if text and _TERM.fullmatch(text) is None:
                raise InvalidRequest(f"{name} takes up to 200 letters, digits and . _ : / @ [ ] -")
        if self.since is not None and self.until is not None and self.since > self.until:
            raise InvalidRequest("since is later than until, so no entry can match; swap them")

    def matches(self, entry: AuditEntry, delivery: Delivery | None = None, node: str = "") -> bool:
        """Return whether an audit entry passes the filter.

        If `entry` records that secrets or configs were sent to a node, `delivery` must describe
        them. `node` is the name of the node that any other entry has by id.
        """
        callers, actions, resources = (
            [entry.caller, entry.address],
            [entry.action],
            [entry.resource],
        )
        if delivery is not None:
            callers.append(f"node/{delivery.node}")
            actions += (f"{resource.partition('/')[0]}.issue" for resource in delivery.resources)
            resources += delivery.resources
        elif node:
            callers += [f"node/{node}"] if "/node/" in f"/{entry.caller}" else []
            resources += [f"node/{node}"] if entry.resource.startswith("node/") else []
        if entry.action == Action.ROTATION_STEP:
            actions.append("rotate")  # a scheduled rotation has no other entry
        if self.resource:
            resources += subjects.list_changed_objects(entry)
            if delivery is None:
                own = filter(self._is_object, (*resources, *entry.objects))
                actions += (name.partition("/")[0] for name in own)
            resources += subjects.list_involved_objects(entry)
        return (
            (self.since is None or entry.at >= self.since)
            and (self.until is None or entry.at < self.until)
            and (not self.caller or any(_matches_end(name, self.caller) for name in callers))
            and (not self.action or any(map(self._matches_action, actions)))
            and (not self.resource or any(map(self._matches_resource, resources)))
            and entry.request_id.startswith(self.request_id)
            and not (self.refused and entry.allowed)
        )

    def _matches_action(self, action: str) -> bool:
        return self.action == action or self.action in action.split(".")

    def _matches_resource(self, resource: str) -> bool:
        return resource.startswith(f"{self.resource}/") or self._is_object(resource)

    def _is_object(self, resource: str) -> bool:
        """Return whether `resource` is, or may stand for, the object that the filter names."""
        kind, _, name = resource.partition("/")
        if name == ANY_NAME:
            is_bare_name = "/" not in self.resource and self.resource not in Kind
            return is_bare_name or self.resource.startswith(f"{kind}/")
        return self.resource in {resource, name}

    def __str__(self) -> str:
        """Return the filter as text, for the audit entry that records the query."""
        terms = ((field.name, getattr(self, field.name)) for field in fields(self))
        return " ".join(
            f"{name}={value}" for name, value in terms if value not in {None, "", False}
        )


class AuditQuery:
    """Searches and verifies the audit log on behalf of operators."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests
        self._index = AuditIndex(requests.store)
        self._audited_at: dict[tuple[str, str], float] = {}
        """The monotonic time at which each (caller, query) pair was last audited."""
        self._verifying = asyncio.Lock()
        self._readers = FairSlots(READERS, RESERVED)
        self._verifiers = FairSlots(VERIFIERS, RESERVED, each=2)

    async def read(
        self,
        principal: Principal,
        wanted: AuditFilter,
        *,
        newest: bool = False,
        cursor: int | None = None,
        limit: int = MAX_ENTRIES,
    ) -> api.AuditPage:
        """Return a page of the audit entries that match the filter in `wanted`.

        The oldest entries come first, unless `newest` is true. For the next page, pass the
        response's `next` as `cursor`. Only a null `next` marks the end; an empty page does not. The
        response's `checkpoint` says where trimmed entries were exported to.

        Raises PermissionDenied if the operator is not allowed to read the log. The read is itself
        audited, and is refused if that fails.
        """
        busy = "too many requests read the audit on this manager; try again later"
        with self._readers.occupy(principal, busy):
            await self._audit_read(principal, f"read {wanted}".rstrip())
            reuse = NameReuse(wanted.resource)
            found = await self._search(wanted, reuse, newest=newest, cursor=cursor, limit=limit)
        page = api.AuditPage(
            entries=found["entries"],
            next=found["next"],
            up_to=found["up_to"],
            checkpoint=_checkpoint_response(checkpoint_of(self._requests.store)),
        )
        if reused_at := iso_time(reuse.find_time(self._requests.store.view)):
            page["name_reused_at"] = reused_at
        return page

    async def _search(
        self, wanted: AuditFilter, reuse: NameReuse, *, newest: bool, cursor: int | None, limit: int
    ) -> api.AuditPosition:
        """Return one page of the audit entries that match `wanted`, starting after `cursor`.

        At most `SCAN_RECORDS` audit records are searched. A page never splits an audit record, so
        it can have a few more entries than `limit`. `reuse` is shown every entry that is searched.
        """
        up_to = await self._index.refresh()
        entries: list[api.AuditLogEntry] = []
        places = self._list_places(newest=newest, cursor=cursor)
        names = DeliveryNames(self._requests.store.view)
        at: int | None = None
        change_bytes, searched, limit = 0, 0, min(limit, MAX_ENTRIES)
        while run := places[
            searched : searched + _choose_run_length(searched, len(entries), limit)
        ]:
            searched += len(run)
            records = await self._index.read(run)
            for placed in reversed(records) if newest else records:
                reuse.notice(placed.record.entries)
                for entry in _matching_entries(placed, wanted, names, newest=newest):
                    entries.append(entry)
                    lists = entry.get("changes"), entry.get("objects")
                    change_bytes += len(msgspec.json.encode(lists))
                at = placed.position
                if len(entries) >= limit or change_bytes >= PAGE_CHANGE_BYTES:
                    return _page_response(entries, at, up_to)
        return _page_response(entries, at if len(places) == SCAN_RECORDS else None, up_to)

    async def verify(self, principal: Principal) -> api.AuditVerdict:
        """Check that the audit chains are intact, and that the store's records agree with them.

        Audit records that were moved to export files are not checked. Raises PermissionDenied, and
        Unavailable if the storage engine cannot be read.
        """
        return verdict(await self.chain_summary(principal, "verify"))

    async def chain_summary(self, principal: Principal, detail: str) -> ChainSummary:
        """Verify the audit chains, and return a summary that lists every problem found.

        The verification is itself recorded in the audit log, with `detail` as its description.
        Raises PermissionDenied if `principal` lacks the right, and Unavailable if the storage
        engine cannot be read.
        """
        busy = "too many requests verify the audit on this manager; try again later"
        with self._verifiers.occupy(principal, busy):
            await self._audit_read(principal, detail)
            async with self._verifying:
                chains = await self._summarize_between_trims()
                # Records that were rolled back while this manager ran are in its list of faults:
                # it keeps the newer ones in memory.
                faults = [(fault.kind, fault.what) for fault in self._requests.store.view.faults]
                chains.wrong += [fault for fault in faults if fault not in chains.wrong]
                return chains

    async def _summarize_between_trims(self) -> ChainSummary:
        """Verify and summarize the audit chains, starting again if a trim interferes.

        A trim deletes old audit records from the store. If that happens during the verification,
        intact chains can look damaged.
        """
        store = self._requests.store
        while True:
            await store.barrier()
            chains = await summarize_chains(store)
            if not chains.wrong:
                return chains
            # A trim commits its checkpoint before it deletes anything, so a barrier reveals it.
            await store.barrier()
            if checkpoint_of(store) == chains.checkpoint:
                return chains

    def _list_places(self, *, newest: bool, cursor: int | None) -> list[Place]:
        if newest:
            before = _END if cursor is None else cursor
            return list(self._index.newest_first(before, SCAN_RECORDS))
        return list(self._index.oldest_first(cursor or 0, SCAN_RECORDS))

    async def _audit_read(self, principal: Principal, detail: str) -> None:
        """Check that `principal` may read the audit log, and write an audit entry for the read.

        No entry is written if the same caller made the same query recently.
        """
        self._requests.check(principal, Action.AUDIT_READ, RESOURCE)
        now_s = self._requests.clock.monotonic_s()
        key = (principal.name, detail)
        audited_s = self._audited_at.get(key)
        if audited_s is not None and now_s - audited_s < AUDIT_INTERVAL_S:
            return
        now = self._requests.clock.now()
        entry = authorize(principal, Action.AUDIT_READ, RESOURCE, now, detail)
        await self._requests.store.commit(Write((), (entry,)))
        if len(self._audited_at) >= MAX_REMEMBERED_QUERIES:
            # Clearing only means that the next read of each caller is audited again.
            self._audited_at.clear()
        self._audited_at[key] = now_s


def _choose_run_length(searched: int, found: int, limit: int) -> int:
    """Return how many records to decrypt next, for a page of `limit` entries.

    A record has one entry on a quiet cluster, and dozens after an import. Whatever is decrypted
    beyond the page's end is wasted, so the `found` entries of the `searched` records set the pace.
    """
    if not searched:
        return MIN_RUN
    needed = (limit - found) * searched // found if found else MAX_RUN
    return max(MIN_RUN, min(needed, MAX_RUN))


def _page_response(
    entries: list[api.AuditLogEntry], at: int | None, up_to: int
) -> api.AuditPosition:
    return {"entries": entries, "next": at, "up_to": up_to}


def _matching_entries(
    placed: Placed, wanted: AuditFilter, names: DeliveryNames, *, newest: bool
) -> list[api.AuditLogEntry]:
    """Return the entries of one audit record that match `wanted`, in the API's format.

    `placed` is the record together with its position in the log. If `newest` is true, the newest
    entry comes first.
    """
    matching: list[api.AuditLogEntry] = []
    for entry in placed.record.entries:
        delivery = names.delivery_of(entry)
        if wanted.matches(entry, delivery, "" if delivery else names.node_of(entry)):
            matching.append(_entry_response(placed.record, entry, names, placed.position))
    return matching[::-1] if newest else matching


def _entry_response(
    record: AuditRecord, entry: AuditEntry, names: DeliveryNames, position: int | None = None
) -> api.AuditLogEntry:
    """Convert an audit entry to the API's format.

    `position` is None if the entry comes from an export file.
    """
    response: api.AuditLogEntry = {
        "position": position,
        "at": iso_time(entry.at),
        "caller": entry.caller,
        "action": entry.action,
        "resource": entry.resource,
        "allowed": entry.allowed,
        "count": entry.count,
        "detail": entry.detail,
        "request_id": entry.request_id,
        "chain": record.stream,
        "link": record.sequence,
    }
    if (delivery := names.delivery_of(entry)) is not None:
        response["delivery"] = delivery.to_response()
    elif node := names.node_of(entry):
        response["node"] = node
    if entry.address:
        response["address"] = entry.address
    if entry.reason:
        response["reason"] = entry.reason
    if entry.changes:
        response["changes"] = [copy_fields(change, api.AuditChange) for change in entry.changes]
    if entry.objects:
        response["objects"] = list(entry.objects)
    return response


def verdict(chains: ChainSummary) -> api.AuditVerdict:
    """Convert the result of verifying the audit chains to the API's format."""
    return {
        "whole": not chains.wrong,
        "revision": chains.revision,
        "links": chains.audit_record_count,
        "chains": [
            {"chain": head.stream, "last_link": head.sequence, "digest": head.digest.hex()}
            for head in chains.heads.values()
        ],
        "records": len(chains.present),
        "checkpoint": _checkpoint_response(chains.checkpoint),
        "wrong": [{"kind": kind, "what": what} for kind, what in chains.wrong],
    }


def _checkpoint_response(checkpoint: AuditCheckpointRecord | None) -> api.AuditCheckpoint | None:
    """Return when and to which file old audit records were last exported, in the API's format."""
    if checkpoint is None:
        return None
    return {
        "number": checkpoint.number,
        "at": iso_time(checkpoint.at),
        "revision": checkpoint.revision,
        "exported_by": checkpoint.exported_by,
        "export": checkpoint.export,
    }


def _matches_end(text: str, wanted: str) -> bool:
    return text == wanted or text.endswith(f"/{wanted}")


@dataclass(frozen=True, slots=True)
class AuditArchives:
    """Verifies and reads the audit export files in one manager's data directory."""

    requests: Requests
    directory: Path
    manager_id: ManagerId

    async def verify(self) -> api.ArchiveList:
        """Verify every audit export file. The request is audited as coming from local root."""
        await self._audit_read("verify archives")
        checkpoint = checkpoint_of(self.requests.store)
        judged = await asyncio.to_thread(
            audit_export.verify_archive,
            self.directory,
            self.requests.store.root_key,
            checkpoint,
            self.manager_id,
            self._former_root_keys(),
        )
        judged = [
            audit_export.Archived(archive.name, wrong=why)
            if (why := await self._find_forgery(archive.name))
            else archive
            for archive in judged
        ]
        return {
            "archives": [_archive_response(archive) for archive in judged],
            "whole": not any(archive.wrong for archive in judged),
        }

    async def entries(self, name: str) -> AsyncIterator[api.AuditLogEntry]:
        """Yield every entry in the audit export file `name`, one audit chain after another.

        Each entry is verified before it is yielded. The audit log names local root as the reader.

        Raises InvalidRequest if there is no such file. Raises AuditChainBroken if the file may be
        forged, or on reaching a damaged audit record.
        """
        path = audit_export.archive_path(self.directory, name)
        await self._audit_read(f"export {name}")
        if why := await self._find_forgery(name):
            raise AuditChainBroken(f"this audit export is not accepted: {why}")
        former = self._former_root_keys()
        records = audit_export.ExportReader(
            path, self.requests.store.root_key, former=former
        ).read_records()
        names = DeliveryNames(self.requests.store.view)
        while batch := await asyncio.to_thread(_read_batch, records):
            for record in batch:
                for entry in record.entries:
                    yield _entry_response(record, entry, names)

    async def _find_forgery(self, name: str) -> str:
        """Return why the export file called `name` may be forged, or "" if nothing suggests that.

        After a theft, a restore can replace the root key. The thief can still create files with the
        old key.
        """
        store = self.requests.store
        keys = {former.record.id: former.record.key for former in store.view.root_keys.values()}
        formers = store.cluster.former_authorities
        return await asyncio.to_thread(
            former_authorities.find_forged_export, self.directory / name, formers, keys
        )

    def _former_root_keys(self) -> list[SecretBytes]:
        records = self.requests.store.view.root_keys.values()
        return [stored.record.key for stored in records]

    async def _audit_read(self, detail: str) -> None:
        now = self.requests.clock.now()
        entry = authorize(LOCAL_ROOT, Action.AUDIT_READ, RESOURCE, now, detail)
        await self.requests.store.commit(Write((), (entry,)))


def _read_batch(records: Iterator[AuditRecord]) -> list[AuditRecord]:
    return list(islice(records, RECORDS_AT_ONCE))


def _archive_response(archive: audit_export.Archived) -> api.Archive:
    end = archive.checkpoint
    return {
        "name": archive.name,
        "verdict": "broken" if archive.wrong else "whole",
        "links": archive.audit_record_count,
        "number": None if end is None else end.number,
        "up_to": None if end is None else iso_time(end.at),
        "follows": archive.behind,
        "why": archive.wrong,
    }


@dataclass(frozen=True, slots=True)
class AuditStatements:
    """Makes and checks the signed checkpoints that operators keep outside the cluster."""

    audit: AuditQuery
    store: SealedStore
    clock: Clock
    manager_id: ManagerId
    sign: Sign

    async def make(self, principal: Principal) -> bytes:
        """Return a signed audit checkpoint that covers every write acknowledged so far.

        All audit chains are verified first, and a broken chain raises AuditChainBroken. Raises
        PermissionDenied if `principal` lacks the right. Raises Unavailable if the storage engine
        cannot be read.
        """
        chains = await self.audit.chain_summary(principal, "checkpoint")
        if chains.wrong:
            raise AuditChainBroken(
                "no checkpoint is signed: the store does not match its audit; run "
                "`strongroom audit verify`"
            )
        return self.sign(self._create_statement(chains))

    async def compare(self, principal: Principal, file: bytes) -> api.AuditVerdict:
        """Verify the audit log, and compare it with the signed checkpoint in `file`.

        Every audit record that the checkpoint covers must still be in the store, unless it was
        trimmed. The result lists any differences.

        Raises InvalidRequest for another cluster's checkpoint. Also raises the errors of
        `AuditQuery.chain_summary` and `verify_statement`.
        """
        chains = await self.audit.chain_summary(principal, "verify against a checkpoint")
        cluster = self.store.cluster
        bundle = trust_bundle(self.store.view)
        former = former_authorities.verify_former_statement(file, cluster)
        statement = former or verify_statement(file, bundle.control, cluster.trust_domain)
        if statement.cluster_id != cluster.cluster_id:
            raise InvalidRequest("the checkpoint is signed by a manager of another cluster")
        forgotten = [
            head.chain for head in statement.chains if _is_forgotten(head, statement, chains)
        ]
        lost = [
            what
            for head in statement.chains
            if head.chain not in forgotten
            if (what := await self._explain_lost_records(head, chains)) is not None
        ]
        if lost:
            # A trim may have deleted them since the summary. It commits its checkpoint first, so
            # after a barrier that would be visible.
            await self.store.barrier()
            if checkpoint_of(self.store) != chains.checkpoint:
                raise Unavailable("the audit was trimmed while it was read; try again")
        chains.wrong += [
            (AUDIT, what) for what in (*self._list_signs_of_rollback(statement, chains), *lost)
        ]
        compared = _compared_response(statement, forgotten)
        if former is not None:
            compared["former_authority"] = True
        return {**verdict(chains), "compared": compared}

    def _create_statement(self, chains: ChainSummary) -> AuditStatement:
        cluster = self.store.cluster
        return AuditStatement(
            cluster_id=cluster.cluster_id,
            trust_domain=cluster.trust_domain,
            manager_id=self.manager_id,
            at=self.clock.now_s(),
            incarnation_counter=cluster.incarnation_counter,
            incarnation_unique=cluster.incarnation_unique,
            revision=chains.revision,
            checkpoint=0 if chains.checkpoint is None else chains.checkpoint.number,
            chains=tuple(
                StatedHead(stream, head.sequence, head.digest.hex())
                for stream, head in sorted(chains.heads.items())
            ),
        )

    def _list_signs_of_rollback(self, statement: AuditStatement, chains: ChainSummary) -> list[str]:
        """Return a message for each sign that the store was rolled back to an older state.

        `statement` is a checkpoint that was signed earlier, and `chains` summarizes the store now.
        For example, the store's revision must not be lower than the signed revision.
        """
        present = self.store.incarnation
        number = 0 if chains.checkpoint is None else chains.checkpoint.number
        signs = []
        if not present.supersedes(statement.incarnation):
            signs.append("the store is of an earlier incarnation than the signed checkpoint")
        elif present == statement.incarnation and chains.revision < statement.revision:
            signs.append(
                f"the store was rolled back: it is at revision {chains.revision}, the signed "
                f"checkpoint at {statement.revision}"
            )
        if number < statement.checkpoint:
            signs.append("the store was rolled back to before a trim in the signed checkpoint")
        return signs

    async def _explain_lost_records(self, head: StatedHead, chains: ChainSummary) -> str | None:
        """Check that an audit chain still has the record that a signed checkpoint vouches for.

        `head` identifies that record, and `chains` summarizes the store now. Returns a message if
        the record is missing or altered, and otherwise None. A trimmed record does not count as
        missing.
        """
        heads = () if chains.checkpoint is None else chains.checkpoint.heads
        trimmed_head = next((trimmed for trimmed in heads if trimmed.stream == head.chain), None)
        last = chains.heads[head.chain].sequence if head.chain in chains.heads else 0
        if trimmed_head is not None:
            last = max(last, trimmed_head.sequence)
        if last < head.last_link:
            missing = f"links {last + 1} to {head.last_link}" if last else "all links"
            return f"{missing} of {head.chain} are missing, but the signed checkpoint has them"
        if trimmed_head is not None and head.last_link < trimmed_head.sequence:
            return None  # The trim verified the record and deleted it with its digest.
        if trimmed_head is not None and head.last_link == trimmed_head.sequence:
            digest = trimmed_head.digest.hex()
        else:
            digest = await self._fetch_digest(head)
        if digest != head.digest:
            return f"link {head.last_link} of {head.chain} is not the one in the signed checkpoint"
        return None

    async def _fetch_digest(self, head: StatedHead) -> str:
        """Read the audit record that `head` points to, and return its SHA-256 digest in hex.

        Returns "" if the record is missing or damaged.
        """
        entry = await self.store.engine.read(
            self.store.keyring.stream_key(head.chain, head.last_link)
        )
        if entry is None:
            return ""
        try:
            record = open_audit_record(self.store.keyring, head.chain, entry)
        except AuditChainBroken:
            return ""
        return sha256(encode(record)).hexdigest()


def _is_forgotten(head: StatedHead, statement: AuditStatement, chains: ChainSummary) -> bool:
    """Return whether a trim can explain why an audit chain is gone from the store.

    `head` names a chain in the signed checkpoint `statement`. `chains` summarizes the store now.
    Only a trim after the signing can have deleted the chain legitimately.
    """
    if chains.checkpoint is None or head.chain in chains.heads:
        return False
    known = {trimmed.stream for trimmed in chains.checkpoint.heads}
    return head.chain not in known and chains.checkpoint.number > statement.checkpoint


def _compared_response(statement: AuditStatement, forgotten: list[str]) -> api.ComparedCheckpoint:
    incarnation = statement.incarnation
    return {
        "at": iso_time(statement.at),
        "manager_id": statement.manager_id,
        "revision": f"{incarnation.counter}.{incarnation.unique}.{statement.revision}",
        "chains": len(statement.chains),
        "forgotten": list(forgotten),
    }
