"""The HTML report: complete without scripts, and in a browser without a network."""

import re
from html import unescape

import pytest
from devtools import opened
from patience import wait_for
from planted_sweeps import Study
from run_folders import write_run
from studies import write_planted, write_study

from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.compare.reports.report import html
from harness.compare.text.table import parts

TYPED = "x<b>bold</b>&lt;'\"</script><img src=x onerror=crash>"
DRAWN = "document.querySelectorAll('.figures .js-plotly-plot:has(.xaxislayer-above)').length"
UNFOLD = "document.querySelectorAll('details').forEach(each => each.open = true)"
PLOTS = "[...document.querySelectorAll('.js-plotly-plot')]"


def report(folder, path):
    path.write_text(html(*read_runs([folder])), encoding="utf-8")
    return path


def number_of_figures(path):
    return path.read_text().count("<figure")


def in_one_line(text):
    """Names beside bars are broken at spaces, which a picture does not keep."""
    return text.replace(" ", "")


def middle_of(page, selector):
    """The place in the window of the middle of the first such element, once the page has scrolled to it."""
    page.run(f"document.querySelector('{selector}').scrollIntoView({{block: 'center'}})")
    box = f"document.querySelector('{selector}').getBoundingClientRect()"
    return page.run(f"[{box}.x + {box}.width / 2, {box}.y + {box}.height / 2]")


@pytest.mark.slow
def test_every_figure_is_drawn_and_responds_to_the_mouse(browser, tmp_path):
    study = write_study(tmp_path / "runs", workers=(1, 2, 4, 8), seeds=(0, 1), rows=5)
    path = report(study, tmp_path / "report.html")
    figures = number_of_figures(path)
    panels = path.read_text().partition("more figures</summary>")[0].count("<figure")
    assert figures == 23 and panels == 5
    with opened(browser, path) as page:
        wait_for(lambda: page.run(DRAWN) == panels)
        page.run(UNFOLD)
        wait_for(lambda: page.run(DRAWN) == figures)
        traces = "[...plot.querySelectorAll('.overplot .trace path')]"  # lines, marks and bars; axes lie elsewhere
        widths = page.run(f"{PLOTS}.map(plot => Math.max(...{traces}.map(each => each.getBBox().width)))")
        assert min(widths) > 10
        assert {"log", "linear"} <= set(page.run(f"{PLOTS}.map(plot => plot._fullLayout.yaxis.type)"))
        page.click(*middle_of(page, "#figure2 .legendtoggle"))
        wait_for(lambda: page.run("document.querySelector('#figure2').data.some(line => line.visible == 'legendonly')"))
        page.move_to(*middle_of(page, "#figure1 .point:last-child"))
        wait_for(lambda: page.run("document.querySelectorAll('#figure1 .hovertext').length"))
        page.resize(390, 800, is_phone=True)
        narrow = f"{PLOTS}.filter(plot => !plot.closest('figure.wide'))"  # a figure with panels scrolls instead
        wait_for(lambda: page.run(f"Math.max(...{narrow}.map(plot => plot._fullLayout.width))") <= 390)
        assert page.run("document.documentElement.scrollWidth") <= 390
        assert page.complaints == []


def test_user_text_in_the_report_is_escaped(browser, tmp_path):
    for kind in ("real", "simulated"):
        config = {"problem": {"data_path": TYPED}}
        write_planted(tmp_path / f"{TYPED.replace('/', '')}{kind}", TYPED, 2, 0, kind, rows=5, config=config)
        write_planted(tmp_path / f"z {kind}", "sgd", 2, 0, kind, rows=5, config={"problem": {"data_path": "y"}})
    write_run(tmp_path / "failed <i>", run__status="failed", run__error=TYPED)
    path = report(tmp_path, tmp_path / "report.html")
    with opened(browser, path) as page:
        wait_for(lambda: page.run(DRAWN))
        page.run(UNFOLD)
        wait_for(lambda: page.run(DRAWN) == number_of_figures(path))
        assert page.run("document.querySelectorAll('b, i, img').length") == 0
        for place in ("td", "h2", ".legendtext", ".ytick text", "li"):
            texts = page.run(f"[...document.querySelectorAll('{place}')].map(each => each.textContent)")
            assert any(in_one_line(TYPED) in in_one_line(text) for text in texts), place
        page.move_to(*middle_of(page, ".barlayer .point"))
        wait_for(lambda: TYPED in (page.run("document.querySelector('.hovertext')?.textContent") or ""))
        assert page.complaints == []


def read_ranking(folder):
    """Return the rows of each body of a report's first table: their cells by heading, and whether they are bold."""
    table = re.findall("<table>.*?</table>", html(*read_runs([folder])), re.DOTALL)[0]
    headings = [" ".join(heading.split()) for heading in re.findall("<th [^>]*>([^<]*)", table)]
    bodies = []
    for body in table.split("<tbody>")[1:]:
        rows = []
        for row in body.split("<tr")[1:]:
            cells = map(unescape, re.findall("<td[^>]*>([^<]*)", row))
            rows.append(dict(zip(headings, cells, strict=True)) | {"bold": row.startswith(' class="winner"')})
        bodies.append(rows)
    return bodies


def test_the_html_tables_have_the_terminals_numbers_and_need_no_javascript(tmp_path):
    study = write_study(tmp_path / "runs", ("all_reduce",), workers=(2,), seeds=(0, 1), rows=3)
    text = report(study, tmp_path / "report.html").read_text().partition("<script")[0]
    cells = {unescape(cell) for cell in re.findall(r"<td[^>]*>([^<]*)</td>", text)}
    (table,) = tables(read_runs([study])[0])
    for _, grid in parts(table):
        for column in grid.columns:
            if column.header not in (" ", "sent", "memory"):  # their units stand in the headings
                assert {cell.plain for cell in column.cells} <= cells, column.header
    assert text.index("<dt>conclusion") < text.index("<table>") < text.index("<figure")


def test_the_ranking_has_units_in_its_headings_a_body_for_each_number_of_workers_and_one_bold_row(tmp_path):
    study = Study(tmp_path)
    for workers, epochs_s, needs in ((2, (0.5, 0.25), 2), (4, (0.125, 0.25), 2), (8, (0.125, 0.25), 30)):
        study.add("a", epochs_s[0], needs, workers=workers, target__sent_bytes=1500)
        study.add("b", epochs_s[1], needs, workers=workers, target__sent_bytes=2.25e6)
    two, four, eight = read_ranking(tmp_path)
    columns = ("algorithm", "workers", "time to target (virtual ms)", "sent (kB)", "bold")
    assert [tuple(map(row.get, columns)) for row in two + four] == [
        ("b", "2", "500", "2,250", False),
        ("a", "2", "1,000", "1.5", False),
        ("a", "4", "250", "1.5", True),
        ("b", "4", "500", "2,250", False),
    ]
    assert [row["bold"] for row in eight] == [False, False]  # both have missed the target


@pytest.mark.slow
def test_a_ranking_of_twins_with_long_names_fits_1280_pixels(browser, tmp_path):
    names = ("parameter_server(staleness_bound=16,learning_rate=0.0125,compression=top_k,momentum=0.9)", "hogwild")
    study = write_study(tmp_path / "runs", names, workers=(2, 16), seeds=(0, 1), rows=3)
    with opened(browser, report(study, tmp_path / "report.html")) as page:
        page.resize(1280, 800)
        frame = "document.querySelector('div.wide')"
        assert 0 < page.run(f"{frame}.scrollWidth") == page.run(f"{frame}.clientWidth")


def test_the_details_are_folded_and_the_conclusion_is_not(tmp_path):
    study = write_study(tmp_path / "runs", ("all_reduce", "hogwild"), workers=(2,), seeds=(0, 1), rows=3)
    text = report(study, tmp_path / "report.html").read_text()
    (details,) = re.findall("<details><summary>details of .*?</details>", text, re.DOTALL)
    for label in ("<dt>fastest real<", "<dt>simulator<"):
        assert text.count(label) == details.count(label) == 1
    assert text.index("<dt>conclusion") < text.index("<details")


def list_open_headings(text):
    return re.findall(r"<h3>([^<]*)</h3>", text.partition("more figures</summary>")[0])


def test_the_title_names_the_study_and_four_figures_are_open_beside_that_of_the_twins(tmp_path):
    study = write_study(tmp_path / "runs", ("all_reduce", "hogwild"), workers=(2, 4), seeds=(0, 1), rows=3)
    text = report(study, tmp_path / "report.html").read_text()
    assert re.search("<h1>[a-z_]+, by algorithm, workers, hardware and seed</h1>", text)
    first = ["Speedup over workers", "Statistical efficiency over workers", "Loss over epochs", "Loss over run time"]
    assert list_open_headings(text) == [*first, "Simulated against real time"]
    assert text.count("more figures</summary>") == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seeds", "rows", "megabytes"), [(1, 500, 2.5), pytest.param(10, 500, 6, marks=pytest.mark.slow)]
)
def test_the_html_report_stays_below_its_size_limit(tmp_path, seeds, rows, megabytes):
    study = write_study(tmp_path / "runs", ("all_reduce",), workers=(1, 2, 4, 8, 16), seeds=range(seeds), rows=rows)
    assert report(study, tmp_path / "report.html").stat().st_size < megabytes * 1e6


def test_a_metric_that_the_user_asks_for_has_one_open_figure(tmp_path):
    study = write_study(tmp_path / "runs", ("all_reduce", "hogwild"), workers=(2, 4), seeds=(0,), rows=3)
    text = html(*read_runs([study]), metrics=["train/loss"])
    assert list_open_headings(text)[5:] == ["train/loss over epochs"]
