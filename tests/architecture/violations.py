"""One violation for each architecture check, and the words by which the check must name it.

`test_checks_can_fail.py` plants them all in one copy of the checkout. A new check that reads the
checkout needs a row in `NAMED`, and usually an edit in `APPENDED` or `REPLACED`.
"""

from typing import Final

_MODULE: Final = '''\
"""See docs/gone.md."""
import random
import cluster.logs
import strongroom.cluster.config
from cryptography.fernet import Fernet
feature = "strongroom.agent.features.dev.node"
leaked = (secret.reveal(), secret._buffer, token == guess)
import argparse
class Formatter(argparse.HelpFormatter):
    def _indent(self): pass
'''
_CONTROL: Final = """\
@pytest.mark.control("T-01", without="cluster/gone.py")
def test_one_outcome():
    assert True
"""
_HANDLER: Final = """\
@router.read(api.list_teams)
async def passed_on(principal):
    return teams.list(principal)
"""
_ALERT: Final = """\
      - alert: Planted
        expr: strongroom_planted > strongroom_manager_state{state="planted"}
"""
_CONTRACT: Final = """
[[tool.importlinter.contracts]]
name = "Planted"
type = "forbidden"
source_modules = ["strongroom.agent"]
forbidden_modules = ["tkinter"]
"""
_MANAGER_UNIT: Final = "packaging/systemd/strongroom-manager.service"
_AGENT_UNIT: Final = "packaging/systemd/strongroom-agent.service"
_RULES: Final = "docs/how-to/alerts/strongroom.rules.yml"

APPENDED: Final = {
    # file, which is created if it is missing: text
    "agent/planted.py": _MODULE,
    "agent/cli/ls.py": "import msgspec\n",
    "agent/cli/main.py": "import json\n",
    "agent/features/undocumented/__init__.py": "",
    "agent/unlisted/__init__.py": "def serve():\n    import yaml\n",
    "cluster/api/routes_planted.py": _HANDLER * 21,
    "cluster/cli/main.py": "import ssl\n",
    "cluster/manager/pausing.py": "def late():\n    import strongroom.cluster.manager.lifecycle\n",
    "cluster/planted_pb2.py": "# Protobuf Python Version: 99.0\n",
    "docs/design/security-tests.md": "`tests/test_gone.py`\n",
    "docs/design/internals.md": "`cluster/unwritten.py`\n",
    "docs/explanation/architecture.md": 'step 1, "Planted"\n',
    "docs/planted.md": "[link](gone.md), [a](../LICENSE) `make planted`, `strongroom planted` \n",
    "docs/reference/api.md": "planted in 0.1.0\n",
    "docs/reference/cli.md": "planted\n",
    "docs/reference/config.md": "planted\n",
    "docs/reference/openapi.json": "planted\n",
    "docs/reference/metrics.md": "strongroom_planted\n",
    "docs/design/threats.md": "| T-998 | a | `cluster/gone.py` | b |\n" * 2,
    "packaging/completion/_strongroom": "print -u2 planted\n",
    "packaging/completion/strongroom.bash": "echo planted >&2\n",
    "packaging/completion/strongroom.fish": "echo planted >&2\n",
    "packaging/man/planted.1": ".planted\n",
    "packaging/systemd/strongroom-agent-docker.socket": "Planted=yes\n",
    "pyproject.toml": _CONTRACT,
    "requirements-dev.lock": "planted==2\n",
    "requirements.lock": "planted==1\n",
    "tests/support/preloaded.py": 'MODULES += ("planted",)\n',
    "tests/test_planted.py": _CONTROL,
    "tests/unit/store/test_planted.py": "from tests.test_planted import shared\n",
    _AGENT_UNIT: "[Service]\nPrivateTmp=yes\nPlanted=yes\n",
    _RULES: _ALERT,
}
REPLACED: Final = (
    # file, a regular expression, its replacement
    ("docker-compose.yml", r"^services:\n", r"\g<0>  planted:\n    image: planted\n"),
    ("docs/design/internals.md", r"^## Layers\n", r"\g<0>```text\nplanted\n```\n"),
    ("docs/reference/metrics.md", r"^\| reason \|.*\n.*\n", r"\g<0>| `planted` | a |\n"),
    ("docs/tutorial/lab.md", r"^\| `\w[^\n]*\n", ""),
    ("packaging/man/strongroom-secret.1", r'^\.SS "strongroom secret create"\n', ""),
    ("pyproject.toml", r'^"packaging/man" = .*\n', ""),
    ("pyproject.toml", r'^    "\*",$', r'\g<0> "!*.txt",'),
    ("pyproject.toml", r"^dependencies = \[", r'\g<0>"unlocked",'),
    ("pyproject.toml", r'^source = \["strongroom".*', 'source = ["strongroom"]'),
    ("strongroom/__main__.py", r"^import sys$", 'import sys; print("planted")'),
    (_MANAGER_UNIT, r"^(Protect|Private|Restrict|SystemCall|Capability|MemorySwapMax).*\n", ""),
    (_MANAGER_UNIT, r"^(ExecStart=.*) run\b", r"\1 planted"),
    (_MANAGER_UNIT, r"^RestartSec=.*", "RestartSec=1"),
    (_RULES, r"< \d+ \* 86400$", "< 999 * 86400"),
)
DELETED: Final = ("agent/py.typed",)

NAMED: Final = {
    # test: what its failure must say
    "test_a_plain_get_loads_next_to_nothing": "'json'",
    "test_agent_imports_only_the_shared_modules": "agent/planted.py: strongroom.cluster.config",
    "test_alert_for_authorities_comes_when_doctor_warns": "999",
    "test_archives_have_every_file_of_ours_and_no_other": "key.txt",
    "test_bash_completes": "planted",
    "test_build_context_has_every_package": "!agent/unlisted/*.py",
    "test_commands_named_in_docs_and_messages_exist": "strongroom planted",
    "test_control_shows_both_outcomes": "test_one_outcome",
    "test_control_takes_away_a_mechanism_of_its_row": "test_one_outcome",
    "test_coverage_measures_both_packages": "cluster/system.py",
    "test_cryptography_is_called_in_seal_and_pki_only": "agent/planted.py: cryptography.fernet",
    "test_documented_command_gives_each_alert_the_address_of_its_section": "'planted'",
    "test_each_alert_has_a_section": "#planted",
    "test_each_image_is_built_by_one_service": "'planted'",
    "test_each_state_of_a_manager_that_does_not_serve_has_an_alert": "'planted'",
    "test_every_command_has_a_manual_page": "strongroom secret create",
    "test_every_contract_has_a_planted_import": "Planted",
    "test_every_file_is_clean": "docs/planted.md: line 1: trailing space",
    "test_every_pin_has_a_hash_and_no_line_names_a_host": "'planted'",
    "test_every_row_has_a_control": "T-998",
    "test_every_row_has_a_test_and_every_attack_a_row": "T-998",
    "test_every_row_names_an_existing_mechanism": "cluster/gone.py",
    "test_every_test_that_is_named_exists": "tests/test_gone.py",
    "test_few_handlers_only_pass_on": "routes_planted.py::passed_on",
    "test_features_on_the_page_are_those_of_the_tree": "undocumented",
    "test_fish_completes": "planted",
    "test_generated_code_runs_on_the_oldest_protobuf_that_is_allowed": "planted_pb2.py",
    "test_help_loads_nothing_heavy": "'ssl'",
    "test_image_of_the_agent_has_all_that_it_imports": "pyyaml",
    "test_index_lists_every_page": "planted.md",
    "test_layers_hold": "strongroom.agent.planted",
    "test_links_lead_somewhere": "gone.md",
    "test_locks_hold_what_the_project_asks_for": "unlocked",
    "test_make_targets_in_the_docs_exist": "make planted",
    "test_memory_reaches_no_disk": "MemorySwapMax=0",
    "test_modules_of_preloaded_programs_are_there": "'planted'",
    "test_modules_of_the_manager_form_no_circle": "cluster/manager/pausing.py",
    "test_no_page_is_left_of_a_command_that_is_gone": "'planted'",
    "test_nothing_imports_from_a_test_file": "from tests.test_planted",
    "test_only_listed_modules_reveal": "agent/planted.py",
    "test_only_secret_bytes_touches_its_buffer": "agent/planted.py",
    "test_only_system_reads_time_and_randomness": "agent/planted.py: random",
    "test_only_the_pages_on_upgrades_and_formats_name_releases": "reference/api.md",
    "test_package_is_typed": "py.typed",
    "test_package_names_are_this_distributions": "uninstalled",  # the copy's directory
    "test_packages_are_imported_through_strongroom": "agent/planted.py: cluster.logs",
    "test_pages_sections_and_decisions_named_in_the_code_exist": "docs/gone.md",
    "test_private_names_of_other_packages_have_a_fallback": "agent/planted.py: _indent",
    "test_proofs_are_compared_in_constant_time": "agent/planted.py: token == guess",
    "test_reference_has_every_metric_with_its_type_and_labels": "strongroom_planted",
    "test_reference_has_every_reason_of_a_refusal": "'planted'",
    "test_roff_takes_every_page_without_a_warning": "planted",
    "test_rows_are_numbered_once_and_in_order": "T-998",
    "test_rules_name_what_the_reference_has_and_use_it_as_its_type": "no strongroom_planted",
    "test_shipped_manual_links_to_shipped_files_only": "planted.md: ../LICENSE",
    "test_steps_that_the_five_ideas_name_are_those_of_the_tour": "Planted",
    "test_strings_name_only_features_that_may_be_imported": "agent/planted.py: features.dev",
    "test_systemd_does_not_give_up": "StartLimitIntervalSec=0",
    "test_systemd_holds_the_engines_socket_for_the_agent": "Planted",
    "test_systemd_reads_the_unit_without_a_word": "Planted",
    "test_tests_run_on_the_versions_that_are_shipped": "'planted'",
    "test_the_agent_shares_the_mounts_of_its_machine": "PrivateTmp=",
    "test_the_command_prints_the_completion_of_a_shell": "b'planted",
    "test_the_unit_is_as_closed_as_it_was": "exposure level",
    "test_the_wheel_brings_what_pages_and_messages_name": "share/man",
    "test_code_that_guides_name_exists": "cluster/unwritten.py",
    "test_layers_on_the_page_are_those_of_the_contracts": "['planted']",
    "test_unit_test_files_are_named_after_modules": "tests/unit/store/test_planted.py",
    "test_what_it_starts_is_a_command": "manager planted",
    "test_workload_verb_needs_only_the_standard_library": "msgspec",
    "test_zsh_completes": "planted",
    "test_names_come_from_the_typed_program_and_are_never_run": "planted",
    "test_completion_gives_up_silently_on_a_program_that_hangs": "planted",
    "test_a_context_is_completed_by_its_name_and_never_by_a_command": "planted",
}
SELF_CHECKS: Final = frozenset(
    {
        # They use the checkout, but bring their own violation.
        "test_bad_file_is_named",
        "test_ci_reruns_only_tests_of_real_processes",
        "test_ci_runs_every_test_that_is_not_exempt",
        "test_every_check_has_a_violation",
        "test_every_test_is_in_a_part",
        "test_long_module_is_named",
        "test_missing_file_and_missing_symbol_are_seen",
        "test_pytest_collects_every_test_function",
        "test_seed_replays_the_draws",
        "test_workers_use_the_seed_that_is_printed",
    }
)
