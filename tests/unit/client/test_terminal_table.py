"""A table that is too wide for the terminal drops columns, or prints them below its rows."""

from strongroom.cluster.client.terminal_table import print_fitted
from tests.harness.fakes.screen import capture_screen


def render_table(width, headings, rows, **how):
    with capture_screen(width) as screen:
        print_fitted(headings, rows, **how)
    return screen.lines()


def test_wide_and_combining_characters_stay_aligned():
    rows = [("数据库", "a"), ("e\u0301te\u0301", "b")]
    assert render_table(80, ("NAME", "TO"), rows) == [
        "NAME    TO",
        "数据库  a",
        "e\u0301te\u0301     b",
    ]


def test_table_hides_an_empty_column_but_shows_a_zero():
    assert render_table(80, ("NAME", "LABELS", "TASKS"), [("a", {}, 0)]) == [
        "NAME  TASKS",
        "a     0",
    ]


def test_empty_table_prints_the_word_none():
    assert render_table(80, ("NAME",), []) == render_table(80, ("NAME",), [(None,)]) == ["(none)"]


def test_table_never_truncates_a_name():
    assert render_table(20, ("NAME",), [("x" * 64,)]) == ["NAME", "x" * 64]


def test_narrow_table_drops_a_minor_column_silently_and_names_any_other():
    rows = [(f"s{n}", n, f"node-{n}", f"a=long-label-{n}") for n in range(9)]
    lines = render_table(20, ("NAME", "SIZE", "USED BY", "LABELS"), rows)
    assert lines[:2] == ["NAME  USED BY", "s0    node-0"]
    assert " ".join(lines[10:]).startswith("No room for LABELS; see `--format table`")


def test_failed_task_keeps_its_state_in_the_table_and_its_error_below():
    headings = "NODE", "STATE", "SECRET", "TARGET", "VERSION", "MOUNTED", "SINCE", "ERROR"
    name, error = "shop-database-url-cbe299d0-", "the program failed after its restart"
    rows = [
        ("dev-node", "restart failed", f"{name}{n}", f"DATABASE_URL_{n}", n, n, "just now", error)
        for n in range(6)
    ]
    lines = render_table(80, headings, rows)
    assert lines[0].split()[:3] == ["NODE", "STATE", "SECRET"]
    assert lines[-1] == f"  error in all rows: {error}"


def test_minor_columns_make_room_for_a_whole_list():
    rows = [("red", ["red-password", "blue-password"], "just now")]
    assert render_table(42, ("NAME", "SECRETS", "UPDATED"), rows) == [
        "NAME  SECRETS",
        "red   red-password, blue-password",
    ]


def test_narrow_table_prints_columns_that_do_not_fit_as_notes_below_the_rows():
    rows = [(f"n{n}", "a value that all rows share", "") for n in range(4)]
    rows[1] = (*rows[1][:2], "run `strongroom node ls`")
    assert render_table(29, ("NAME", "ZONE", "NEXT"), rows) == [
        "NAME",
        "n0",
        "n1",
        "  next: run",
        "    `strongroom node ls`",
        "n2",
        "n3",
        "  zone in all rows: a value",
        "    that all rows share",
    ]


def test_one_long_node_name_does_not_push_the_version_columns_out_of_a_table():
    headings = "NODE", "DESIRED", "SECRET", "VERSION", "MOUNTED", "SINCE"
    rows = [("n1", "running", f"shop-api-password-{n}", n, n, f"{n} min ago") for n in range(7)]
    lines = render_table(80, headings, [*rows, ("n" * 37, "shutdown", None, None, None, None)])
    assert lines[0].split() == ["NODE", "SECRET", "VERSION", "MOUNTED"]
    assert lines[8] == "  desired in these 7 rows: running"
    assert lines[10] == "  desired: shutdown"


def test_narrow_table_drops_a_column_that_only_repeats_the_secret_names():
    rows = [(f"password-{n}", f"password-{n}", n) for n in range(5)]
    assert render_table(25, ("SECRET", "TARGET", "VERSION"), rows)[:3] == [
        "SECRET      VERSION",
        "password-0  0",
        "password-1  1",
    ]


def test_narrow_table_keeps_all_names_and_timestamps_if_exact_output_is_requested():
    names = [f"secret-{n}" for n in range(30)]
    rows = [(f"n{n}", names[n:], f"2026-01-02T03:04:0{n}.678Z") for n in range(9)]
    lines = render_table(24, ("NODE", "GETS", "SINCE"), rows, exact=True)
    text = " ".join(" ".join(lines).split())
    for node, gets, since in rows:
        assert f"{node} gets: {', '.join(gets)} since: 2026-01-02 {since[11:19]}" in text
    assert max(map(len, lines)) <= 24
