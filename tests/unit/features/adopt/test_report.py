"""The table of adopt's report, on a terminal and in a pipe."""

from argparse import Namespace

from strongroom.cluster.features.adopt.report import Report, Row, print_report
from tests.harness.screen import on_screen

SECRETS = ("warehouse-postgres-password", "warehouse-postgres-user")
ROW = Row("web", "DATABASE_URL", SECRETS, "file", "file, by DATABASE_URL_FILE", new=True)
REPORT = Report("warehouse", "n1", "", "planned", {}, [ROW], [], [], [], [], [], [], [])
ARGS = Namespace(format="table", quiet=False)


def test_table_fits_a_terminal_and_leaves_out_nothing():
    with on_screen(80) as screen:
        print_report(ARGS, REPORT)
    assert max(map(len, screen.lines())) <= 80
    assert all(text in screen.getvalue() for text in (*SECRETS, ROW.name, ROW.detail))


def test_pipe_gets_one_line_for_a_row(capsys):
    print_report(ARGS, REPORT)
    row = f"web      DATABASE_URL  {','.join(SECRETS)}  {ROW.detail}"
    assert capsys.readouterr().out.splitlines()[3:] == [row]
