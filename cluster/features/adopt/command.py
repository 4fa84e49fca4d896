"""The three steps of `strongroom compose adopt`: the plan, `--apply` and `--remove-originals`.

A working compose project has its passwords in `.env` and in its compose file. While they are moved
into Strongroom, a mistake must neither stop the application nor lose the only copy of a password.
So each step is a separate invocation of the command, and only the last step deletes anything:

1. Without a flag, the command prints the plan, and changes nothing.
2. `--apply` stores the secrets, waits until the node has them, and only then writes the *override*:
   a second compose file, which makes the containers use the secrets.
3. `--remove-originals` takes the values out of the user's files, once the running containers and a
   backup are verified to have the same values, and the user confirms that the application works.

The override is also the record of what was moved. Every run reads it and plans what is still
missing, so each step can be repeated, also after the project or an image has changed.
"""

import sys
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import redirect_stdout
from functools import cached_property
from pathlib import Path

from msgspec.structs import replace

from strongroom.cluster.client.connection import Connection, connect
from strongroom.cluster.client.output import ExitCode, complain, warn
from strongroom.cluster.features.adopt import merging, restarts, storing
from strongroom.cluster.features.adopt.credentials import Resolved, resolve_project
from strongroom.cluster.features.adopt.engine import inspect_image, list_containers
from strongroom.cluster.features.adopt.guard import GUARD_VOLUME
from strongroom.cluster.features.adopt.harmless import list_doubtful_copies
from strongroom.cluster.features.adopt.hook_network import with_hook_network
from strongroom.cluster.features.adopt.moves import (
    HOOK_NETWORK,
    Adoption,
    Move,
)
from strongroom.cluster.features.adopt.next_steps import (
    NextSteps,
    add_removal,
    explain_override,
    list_steps_after_plan,
    list_steps_after_reordering,
    list_steps_to_start,
)
from strongroom.cluster.features.adopt.originals import (
    Original,
    find_assembled,
    find_hidden_edits,
    find_originals,
)
from strongroom.cluster.features.adopt.override import parse_override, render_override, set_record
from strongroom.cluster.features.adopt.places import Place, find_places
from strongroom.cluster.features.adopt.planning import Left, Plan, check_result, make_plan
from strongroom.cluster.features.adopt.project import (
    Project,
    find_project,
    read_text,
    services_of,
)
from strongroom.cluster.features.adopt.readers import find_readers, list_reader_lines
from strongroom.cluster.features.adopt.removal import (
    Removal,
    carry_out,
    find_mounted_files,
    plan_removal,
)
from strongroom.cluster.features.adopt.report import (
    Report,
    list_chance_sharing,
    list_change_steps,
    list_equal_secrets,
    list_exec_notes,
    list_guessed_words,
    list_leaks,
    list_notes,
    list_rows,
    print_report,
)
from strongroom.cluster.features.adopt.rotation import Rotation, list_rotations
from strongroom.cluster.features.adopt.suspects import find_suspects
from strongroom.cluster.features.adopt.updates import plan_updates
from strongroom.cluster.features.adopt.waiting import await_files
from strongroom.cluster.host import durable
from strongroom.cluster.protocol.errors import ClusterError, InvalidRequest, NotFound
from strongroom.cluster.protocol.ids import check_name
from strongroom.cluster.protocol.wrapper_files import EXEC_FILE


def run(args: Namespace) -> int:
    """Run `compose adopt`: show the plan, apply it, or remove the originals, as `args` selects."""
    _check_flags(args)
    project = find_project(Path(args.directory), args.file, args.env_file, args.project_name)
    step = _Run(args, project, resolve_project(project))
    try:
        if args.remove_originals:
            return step.remove_originals()
        return step.apply() if args.apply else step.show_plan()
    except ClusterError:
        step.warn_of_findings()
        raise


def _check_flags(args: Namespace) -> None:
    has_key = args.unlock_key_file is not None or args.recovery_key_file is not None
    if not args.remove_originals and (args.backup or has_key or args.application_works):
        raise InvalidRequest("--backup, its key and --application-works go with --remove-originals")
    corrections = (args.include, args.exclude, args.harmless, args.secret_name, args.prefix)
    if args.remove_originals and any(corrections):
        raise InvalidRequest("corrections go with the plan and --apply; leave them out here")
    if args.remove_originals and (args.restart_on_change or args.no_restart_on_change):
        flag = "--restart-on-change" if args.restart_on_change else "--no-restart-on-change"
        raise InvalidRequest(f"{flag} goes with the plan and --apply; leave it out here")
    if args.remove_originals and args.hook_network:
        raise InvalidRequest("--hook-network goes with the plan and --apply; leave it out here")
    for _, name in args.secret_name:
        check_name(name)


class _Run:
    """One invocation of `compose adopt` on a compose project.

    The constructor computes the plan. `show_plan`, `apply` and `remove_originals` implement the
    command's three steps.
    """

    def __init__(self, args: Namespace, project: Project, resolved: Resolved) -> None:
        self._args, self._project, self._resolved = args, project, resolved
        self._name = str(resolved.configuration.get("name"))
        exists = project.override.exists()
        self._override = read_text(project.override).replace("\r\n", "\n") if exists else ""
        self._connection = self._connect()
        self._before = self._read_adoption() if exists else self._begin_adoption()
        """What earlier runs of `compose adopt` have moved."""
        self._refuse_stray_guards()
        # If the override's record does not give the same text again, the user has edited the file.
        self._is_edited = exists and self._override != render_override(self._before)
        self._updates = plan_updates(args, project, resolved, self._before, self._override)
        self._plan = self._plan_moves()
        self._notes = self._list_plan_notes()
        self._originals = {
            move.service: find_originals(resolved, move) for move in self._plan.adoption.moves
        }
        self._up = f"{project.command_line()} up -d"

    def _plan_moves(self) -> Plan:
        """Add the newly found credentials to what was moved earlier, after its updates."""
        args, updates = self._args, self._updates
        corrected = replace(updates.adoption, corrections=updates.corrections)
        plan = make_plan(
            self._resolved, corrected, inspect_image, args.harmless, is_edited=self._is_edited
        )
        if updates.are_due and self._is_edited:
            plan = self._leave_out_new(plan)  # their refusal must not hold up the updates
        plan.adoption = self._add_networks(self._add_restarts(plan.adoption))
        plan.merges = updates.merges
        plan.repaired = [*updates.repair.wrapped, *updates.rewritten]
        return plan

    def _add_restarts(self, adoption: Adoption) -> Adoption:
        configuration = self._resolved.configuration
        adoption = restarts.follow_flags(self._args, configuration, adoption)
        services = restarts.find_default_restarts(configuration, self._updates.adoption, adoption)
        if services and self._agent_can_restart:
            return restarts.add_restarts(adoption, configuration, services)
        return adoption

    @cached_property
    def _agent_can_restart(self) -> bool:
        connection, node = self._connection, self._before.node
        return connection is not None and storing.can_restart_containers(connection, node)

    def _list_plan_notes(self) -> list[str]:
        before, after = self._before, self._plan.adoption
        can_restart = before != after and self._agent_can_restart
        return [
            *self._updates.notes,
            *(
                f"{name}: it joins the network {HOOK_NETWORK}, which `small-cluster start` creates"
                for name in after.networks
                if name not in before.networks
            ),
            *restarts.list_restart_notes(before, after, agent_can_restart=can_restart),
            *list_leaks(before.moves, self._plan.leaked, self._project.override.name),
        ]

    def show_plan(self) -> int:
        """Check and print the plan for moving the project's credentials; return the exit code."""
        additions = self._note_additions(self._check_plan())
        if self._plan.new or self._updates.are_due or additions:
            later = list_steps_after_plan(self._args)
            return self._report("planned", [], [*self._list_splits(), *later.sentences], later)
        return self._report_unchanged()

    def apply(self) -> int:
        """Move the project's credentials into Strongroom, and return the exit code.

        The override file is written only after the node has received the secrets, because the
        containers could not start without them. Missing guards are added too. A guard is a mount
        that prevents a start without the override file.
        """
        objects = self._check_plan()
        repair = self._updates.repair
        additions = self._note_additions(objects)
        has_work = self._plan.new or self._updates.are_due or additions
        if not has_work or objects is None or self._connection is None:
            return self._report_unchanged()
        # Files first: with the override, a container does not start without them.
        for name, spec_number in objects.create().items():
            node, timeout_s = self._before.node, self._args.timeout
            with redirect_stdout(sys.stderr):
                code = await_files(self._connection, name, node, spec_number, timeout_s)
            if code:
                warn("the override is not written yet; run the same command again")
                return code
        override = self._render_new_override()
        changed = []
        if override != self._override:
            self._write_override(override)
            changed.append(f"{self._project.display_path(self._project.override)} written")
        if repair.unguarded:
            try:
                edited = carry_out(self._project, Removal({}, []), [override], repair.unguarded)
                changed += [f"{self._project.display_path(path)} edited" for path in edited]
            except InvalidRequest as error:
                repair.obstacles.append(error.message)
        later = NextSteps() if repair.obstacles else self._list_later_steps()
        steps = self._list_steps_after_repair(later) if repair.findings else [*later.sentences]
        steps += [
            f"the project no longer uses {name}; run `strongroom secret rm {name} --drop-rollback`"
            for name in self._plan.merges
        ]
        result = "applied" if changed or additions else "unchanged"
        code = self._report(result, changed, steps, later)
        return complain(repair.obstacles[0]) if repair.obstacles else code

    def remove_originals(self) -> int:
        """Delete the moved credentials from the user's files, and return the exit code.

        First verifies that the containers and a backup have the same values.
        """
        if not self._override or self._connection is None:
            raise InvalidRequest("nothing was moved yet; run this command with --apply first")
        if self._updates.repair.wrapped or self._updates.repair.obstacles:
            raise InvalidRequest("the override needs a repair; run this command with --apply first")
        self._plan = self._leave_out_new(self._plan)
        storing.Objects(self._connection, self._plan, dict(self._args.label)).check()
        if not any(plan_removal(self._project, self._resolved, self._before.moves)):
            steps = ["run this command with --apply"] if self._updates.repair.findings else []
            return self._report("unchanged", [], steps)
        if not self._project.reads_override:
            raise InvalidRequest(
                "compose would start the services without the override, and then without their "
                f"passwords; {explain_override(self._project)}"
            )
        proven = self._verify_copies(self._connection)
        removal = plan_removal(self._project, self._resolved, proven)
        if not any(removal):
            return self._report("unchanged", [], [])
        for line in list_reader_lines(find_readers(self._project, self._resolved, proven)):
            warn(line)
        self._confirm_application_works()
        overrides = [self._override]
        if proven != list(self._before.moves):
            overrides.append(render_override(replace(self._before, moves=tuple(proven))))
        deleted = dict.fromkeys(file for path in removal.deleted for file in (path, path.resolve()))
        before = self._project.resolve(self._override, ignore_guards=True)
        edited = carry_out(self._project, removal, overrides, proven)
        after = self._project.resolve(self._override, ignore_guards=True)
        changed = [f"{self._project.display_path(path)} edited" for path in edited]
        changed += [f"{self._project.display_path(path)} deleted" for path in deleted]
        steps = [
            *list_steps_after_reordering(self._project, before, after),
            self._describe_script_step(),
            "old disk blocks, snapshots and backups may have the values, until you change them",
            *self._list_change_steps(),
        ]
        return self._report("removed", changed, steps)

    def warn_of_findings(self) -> None:
        """Print warnings about credentials that the user should change.

        These warnings are normally part of the final report. Call this method when there is no
        report, as after an error or with `--quiet`.
        """
        copies = list_doubtful_copies(self._resolved, self._before.moves, self._args.harmless)
        for finding in (*self._updates.repair.findings, *copies):
            warn(finding)

    def _add_networks(self, adoption: Adoption) -> Adoption:
        wanted = self._args.hook_network
        adoption = with_hook_network(adoption, self._resolved.configuration, wanted)
        if not set(wanted) <= adoption.networks.keys():
            moved = ", ".join(move.service for move in adoption.moves) or "there is none"
            raise InvalidRequest(f"--hook-network takes a service with moved credentials: {moved}")
        return adoption

    def _note_additions(self, objects: storing.Objects | None) -> bool:
        """Add a note to the report for each existing object that `--apply` would update.

        For example, a service from an earlier run may lack the helper script for `docker compose
        exec`. Returns whether there is anything to update. `objects` is None if no cluster is
        connected.
        """
        if objects is None:
            return False
        if secrets := ", ".join(objects.find_unlabelled()):
            self._notes.append(f"{secrets}: --apply adds a label, so that `secret rotate` warns")
        if services := ", ".join(move.service for move in objects.find_lacking_script()):
            self._notes.append(f"{services}: --apply writes the current {EXEC_FILE}, for `exec`")
        self._notes += [
            f"{move.service}: {EXEC_FILE} is missing or stale, since service {move.name} has a "
            "health or on-change command; remove that with `strongroom service update`, run "
            "--apply, and set it again"
            for move in objects.find_lacking_script(refused=True)
        ]
        return bool(secrets or services)

    def _render_new_override(self) -> str:
        """Return the new text of the override file.

        If this run moves new credentials, the whole file is generated again. Otherwise the existing
        text is patched, which preserves the user's edits.
        """
        if self._plan.new:
            return render_override(self._plan.adoption)
        text = self._updates.override
        return set_record(text, self._updates.adoption) if self._plan.merges else text

    def _list_rotations(self) -> list[Rotation]:
        return list(list_rotations(self._resolved.configuration, self._plan.adoption.moves))

    def _write_override(self, text: str) -> None:
        """Write `text` to the compose override file.

        An existing file keeps its permissions. A new file gets the permissions of the main compose
        file.
        """
        path = self._project.override.resolve()
        mode = (path if self._override else self._project.files[0]).stat().st_mode & 0o666
        write = durable.replace if self._override else durable.create
        write(path, text.encode())
        path.chmod(mode)

    def _refuse_stray_guards(self) -> None:
        """Raise InvalidRequest if a service has a guard, but is missing from the override file.

        A guard is a mount that prevents a start without the override file. It is added when a
        service's passwords are removed from the user's files. Adopting such a service again would
        find no passwords, and the service would start without them.
        """
        if stray := self._resolved.guarded - {move.service for move in self._before.moves}:
            raise InvalidRequest(
                f"no override has the credentials of {', '.join(sorted(stray))}; restore the "
                "override from a copy, or write the real values into your files and delete the "
                f"mount of {GUARD_VOLUME} there"
            )

    def _list_steps_after_repair(self, later: NextSteps) -> list[str]:
        steps = [self._describe_script_step()] if self._updates.repair.unguarded else []
        if self._updates.repair.obstacles:
            return [
                *steps,
                "correct what the notes name, and run this command again before a start",
            ]
        return [*steps, *later.sentences, *self._list_change_steps()]

    def _describe_script_step(self) -> str:
        return (
            f"add `-f {self._project.display_path(self._project.override)}` as the last file to "
            "every script and unit that runs compose with -f: compose now refuses to run without it"
        )

    def _list_change_steps(self) -> list[str]:
        originals = [original for of_service in self._originals.values() for original in of_service]
        return list(list_change_steps(originals, self._project.command_line()))

    def _connect(self) -> Connection | None:
        """Connect to the cluster.

        Returns None if the user has no saved context and only wants to see the plan.
        """
        try:
            return connect(self._args)
        except NotFound:
            if self._args.apply or self._args.remove_originals or self._args.context:
                raise
            warn("there is no context, so the plan is not compared with a cluster")
            return None

    def _begin_adoption(self) -> Adoption:
        if self._connection is None:
            return Adoption(self._name, self._args.node or "-", "")
        node = storing.choose_node(self._connection, self._args.node)
        owner = storing.derive_owner(self._connection, self._name, node, self._project.directory)
        return Adoption(self._name, node, owner)

    def _read_adoption(self) -> Adoption:
        """Read from the override file what earlier runs of `compose adopt` have moved.

        Services that the compose project no longer has are left out.
        """
        saved = parse_override(self._override)
        file = self._project.override.name
        if saved.project != self._name or self._args.node not in {None, saved.node}:
            raise InvalidRequest(
                f"{file} is for project {saved.project} on node {saved.node}; name those with -p "
                "and --node, or delete it from a copy that is to have its own secrets"
            )
        services = services_of(self._resolved.configuration)
        if gone := [move.service for move in saved.moves if move.service not in services]:
            # The user has removed it from the override too, or compose fails here.
            self._project.resolve(self._override, ignore_guards=True)
            saved = replace(
                saved, moves=tuple(move for move in saved.moves if move.service not in gone)
            )
        return saved

    def _check_plan(self) -> storing.Objects | None:
        """Check that the plan can be carried out, without changing anything. Raises ClusterError.

        Returns the secrets, configs and services that the plan needs, or None if there is no
        connection to a cluster.
        """
        if self._plan.new:
            if self._is_edited:
                raise InvalidRequest(
                    f"{self._project.override.name} was edited, and is never replaced; move your "
                    "changes to the compose file, or --exclude "
                    f"{', '.join(sorted({f'{new.service}.{new.key}' for new in self._plan.new}))}"
                )
            result = self._project.resolve(render_override(self._plan.adoption))
            check_result(self._resolved, self._plan, result)
        if self._connection is None:
            return None
        objects = storing.Objects(
            self._connection, self._plan, dict(self._args.label), self._list_rotations()
        )
        objects.check()
        originals = [original for of_service in self._originals.values() for original in of_service]
        self._notes += [
            f"{name} is not known to have the value that your files have now, and the services get "
            "the secret's; to change that, see docs/how-to/adopt.md#change-a-credential"
            for name in objects.find_changed(originals)
        ]
        if merges := self._plan.merges:
            merging.require_same_values(self._connection, self._before, merges, originals)
            self._notes += [f"{old}: --apply merges it into {new}" for old, new in merges.items()]
        return objects

    def _leave_out_new(self, plan: Plan) -> Plan:
        """Return a plan that reports the newly found credentials, but does not move them."""
        waiting = dict.fromkeys((credential.service, credential.key) for credential in plan.new)
        left = [Left(service, (key,), "--apply would move it") for service, key in waiting]
        return Plan(self._updates.adoption, [], [*plan.unmoved, *plan.new], [*plan.left, *left])

    def _verify_copies(self, connection: Connection) -> list[Move]:
        """Check that the containers, a backup and the user's files have the same credentials.

        Returns the `Move` of each verified service. A service without a container cannot be
        verified, and is left out. Raises ClusterError if a value differs, or if nothing can be
        verified.
        """
        from strongroom.cluster.cli.backups.backup import opening_key
        from strongroom.cluster.features.adopt import evidence

        key = opening_key(self._args) if self._args.backup else None
        if key is None:
            raise InvalidRequest(
                "the cluster will have the only copy, so a backup is verified first: add --backup "
                "with a directory for a new one, and --unlock-key-file FILE"
            )
        moves, secrets = self._before.moves, storing.fetch_own_secrets(connection, self._before)
        names = sorted({name for move in moves for name in move.secret_files().values()})
        values = evidence.read_backup(evidence.find_backup(self._args), key, names, secrets)
        containers = list_containers(self._name)
        if containers is None:
            raise InvalidRequest("the containers cannot be checked; make `docker ps` work first")
        proven = []
        for move in moves:
            originals = [
                original for original in self._originals[move.service] if original.secret in values
            ]
            evidence.require_originals_stored(originals, values, secrets)
            own = evidence.containers_of(move, containers)
            for container in own:
                evidence.require_same_bytes(move, container, values, self._up)
            if own:
                proven.append(move)
            else:
                reason = "it has no container to check; start it, and run this command again"
                self._plan.left.append(Left(move.service, ("originals",), reason))
        if not proven:
            raise InvalidRequest(f"the project has no containers to check; run `{self._up}`")
        return proven

    def _confirm_application_works(self) -> None:
        if self._args.application_works:
            return
        if sys.stdin.isatty():
            warn("containers and backup have the values. Did you log in, and does it work? [y/N]")
            if sys.stdin.readline().strip().lower() in {"y", "yes"}:
                return
        raise InvalidRequest(
            "containers and backup have the values, but only you can tell whether the application "
            "uses them; try it, and add --application-works"
        )

    def _list_later_steps(self) -> NextSteps:
        steps = list_steps_to_start(self._project, self._updates.rewritten)
        if not any(plan_removal(self._project, self._resolved, self._plan.adoption.moves)):
            return steps if self._plan.new or self._updates.are_due else NextSteps()
        add_removal(steps, self._args, self._project)
        return steps

    def _list_lasting_notes(self, on_disk: Sequence[Place]) -> Iterator[str]:
        """Yield notes about problems that the user must fix by hand. Every run repeats them.

        For example, a file with a password is not edited automatically if a container mounts it.
        `on_disk` lists the places in the user's files that still contain passwords.
        """
        project, moves = self._project, self._plan.adoption.moves
        for move in moves:
            if edited := find_hidden_edits(self._resolved, move):
                yield (
                    f"{move.service} ({', '.join(edited)}): changed since the move, but the copy "
                    f"in {project.override.name} is what runs; see that it has the change too"
                )
            if assembled := find_assembled(self._resolved, move):
                yield (
                    f"{move.service} ({', '.join(assembled)}): stored whole, but made of several "
                    "parts; their edits have no effect, and you must remove them from your files"
                )
        yield from list_doubtful_copies(self._resolved, moves)
        for path in map(project.display_path, find_mounted_files(project, self._resolved, moves)):
            if any(place.where == path for place in on_disk):
                yield (
                    f"{path} is not edited or deleted, since a container mounts it or its "
                    "directory; if no program reads the values there, remove them by hand"
                )

    def _list_splits(self) -> list[str]:
        """Return a note for each *split*: one credential that is stored as several secrets.

        Each note tells the user which command-line flags would merge the secrets.
        """
        adoption = self._plan.adoption
        originals = [original for of_service in self._originals.values() for original in of_service]
        return [
            *list_equal_secrets(adoption.moves, originals),
            *merging.list_split_passwords(self._resolved, self._updates.adoption),
        ]

    def _report_unchanged(self) -> int:
        later = self._list_later_steps()
        return self._report("unchanged", [], later.sentences, later)

    def _report(
        self,
        result: str,
        changed: Sequence[str],
        steps: Sequence[str],
        later: NextSteps | None = None,
    ) -> int:
        plan, resolved = self._plan, self._resolved
        moves = plan.adoption.moves
        values = {service: list(of_service) for service, of_service in self._originals.items()}
        originals = [original for of_service in values.values() for original in of_service]
        for credential in plan.unmoved:
            values.setdefault(credential.service, []).append(
                Original(f"{credential.service}.{credential.key}", credential.value)
            )
        on_disk = find_places(self._project, resolved, values)
        notes = list(list_notes(resolved, moves, originals)) if plan.new else []
        notes += list_exec_notes(moves, self._project.command_line()) if plan.new else ()
        notes += list_guessed_words(resolved, plan.new)
        notes += self._list_splits()
        notes += list_chance_sharing(resolved, self._before.moves, originals)
        repair = self._updates.repair
        notes += [*repair.findings, *repair.obstacles, *self._notes, *plan.warnings()]
        report = Report(
            project=self._name,
            node=plan.adoption.node,
            override=str(self._project.override),
            result=result,
            services={move.service: move.name for move in moves},
            moved=list(
                list_rows(moves, {(credential.service, credential.key) for credential in plan.new})
            ),
            left=[*plan.left, *find_suspects(self._project, resolved, plan)],
            notes=[*notes, *self._list_lasting_notes(on_disk)],
            changed_files=changed,
            on_disk=on_disk,
            next_steps=steps,
            rotations=self._list_rotations(),
            scripts=find_readers(self._project, resolved, moves),
        )
        print_report(self._args, report, later)
        if self._args.quiet:
            self.warn_of_findings()
        return ExitCode.DONE
