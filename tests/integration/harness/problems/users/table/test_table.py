"""Tables as people save them: the same features and labels, or one sentence."""

import gzip
import io
import json
import re

import pandas as pd
import pytest
import torch
from commands import command
from composed import node
from omegaconf import OmegaConf

import twinclock
from harness.data_files import columns
from harness.data_files.stamps import joined, stamp
from harness.errors import UserError
from harness.settings.build import build

TEXT = "size,town,kind\n1000.5,Köln,dog\n,Bonn,cat\n1002.5,Köln,cat\n7.5,Ulm,\n"
FRAME = pd.read_csv(io.StringIO(TEXT))
LINES = FRAME.to_json(orient="records", lines=True)
FORMS = {
    "plain": TEXT,
    "Excel": "\ufeffsep=;\r\n" + TEXT.replace(",", ";").replace(".", ",").replace("\n", "\r\n"),
    "Windows": TEXT.encode("cp1252"),
    "UTF-16": TEXT.replace(",", "\t").encode("utf-16"),
    "quotes": TEXT.replace("Köln", '"Köln, ""Süd""\nNRW"').replace("1000.5", '"$1,000.50"'),
    "title and blanks": "Pets, by kind\n\n" + TEXT.replace(",", " , ").replace("kind", "KIND") + ",,\n",
    "index of pandas": "".join(f"{i or ''},{line}\n" for i, line in enumerate(TEXT.splitlines())),
    "markers": TEXT.replace("\n,", "\nN/A,").replace("Ulm,", "Ulm,?"),
    "numbered classes": TEXT.replace("dog", "10").replace("cat", "9.0"),
    "concatenated": TEXT.replace("dog\n", "dog\nsize,town,kind\n"),
    "stray separators": TEXT.replace(",", "\t").replace("dog\n", "dog\t\t\n \t \t\n"),
    "units": TEXT.replace(".5,", ".5 m²,"),
    "currency": TEXT.replace("\n1", "\nUSD 1").replace("\n7", "\nUSD 7"),
    "blanks": TEXT.replace("\n,", "\n?,").replace("Ulm,", "Ulm,?").replace("Bonn", '"Bad Bonn"').replace(",", "  "),
    "JSON Lines": LINES,
    "compressed JSON Lines without nulls": gzip.compress(LINES.replace('"size":null,', "").encode()),
    "nested JSON": LINES.replace('"town":', '"at":{"town":').replace(',"kind"', '},"kind"'),
    "JSON array": FRAME.to_json(orient="records", indent=1),
    "Parquet": FRAME.to_parquet(),
    "compressed Parquet with an index": gzip.compress(FRAME.set_axis([7, 5, 3, 2]).to_parquet()),
    "Parquet with categories": FRAME.astype({"town": "category", "size": "float32"}).set_index("size").to_parquet(),
}
SAMPLES = [[2 + i * 7 % 50, i + 0.5, ("cat", "dog")[i % 2]] for i in range(60)]


def text_of(rows, separator=","):
    return "".join(separator.join(map(str, row)) + "\n" for row in rows)


def with_column(name, cells):
    return text_of([[name, "x", "kind"], *([cell, 2 * i, i % 2] for i, cell in enumerate(cells))], ";")


def same_rows(one, other):
    return all(map(torch.equal, one.train, other.train, strict=True))


BARE, NAMED = text_of(SAMPLES), text_of([["a", "b", "kind"], *SAMPLES])


@pytest.fixture
def table(tmp_path):
    def made(content, **settings):
        (tmp_path / "t.csv").write_bytes(content if isinstance(content, bytes) else content.encode())
        usual = {"path": str(tmp_path / "t.csv"), "label": "kind", "test_fraction": 0, "dtype": "float64"}
        return build(OmegaConf.merge(node("problem/table"), usual | settings), "problem")

    return made


@pytest.mark.parametrize("form", FORMS)
def test_every_file_format_gives_the_same_rows(table, form):
    problem = table(FORMS[form])
    features, labels = problem.gather(torch.arange(problem.num_samples))
    assert features.tolist() == [[-1, 0, 0, 1], [0, 1, 1, 0], [1, 0, 0, 1]]  # size, its absence, Bonn, Köln
    assert labels.tolist() == [1, 0, 0]
    assert problem.notices()[-1].partition(";")[0] == "rows without a label are left out: 1 of 4"


@pytest.mark.parametrize("form", ["to_csv", "to_json", "to_parquet"])
def test_a_declared_class_is_not_missing_because_of_its_spelling(table, form):
    classes = ["EU", "NA", "None", "null", "nan", "N/A", "?"]
    frame = pd.DataFrame({"x": [0.5 + row for row in range(8)], "kind": [*classes, None]})
    content = frame.to_json(orient="records", lines=True) if form == "to_json" else getattr(frame, form)()
    problem = table(content, categorical=["kind"])
    assert problem.train[1].tolist() == [sorted(classes).index(name) for name in classes]
    as_stored = table(content, categorical=["kind"], na_is_missing=True)
    assert as_stored.num_samples == 2 and as_stored.data_version() != problem.data_version()
    assert "na_is_missing" not in problem._inert_settings


def test_an_undeclared_label_na_is_missing_and_the_note_names_the_setting(table):
    problem = table("x,kind\n1.5,EU\n2.5,NA\n3.5,AF\n")
    assert problem.num_samples == 2 and "'NA' is a class, add kind to problem.categorical" in problem.notices()[-1]
    assert "na_is_missing" in problem._inert_settings
    assert table("x,kind\n1.5,no\n2.5,?\n3.5,yes\n", task="classification").num_samples == 2


def test_the_test_file_uses_the_decimal_separator_of_the_training_file(table, tmp_path):
    (tmp_path / "test.csv").write_text("x,kind\n2.500,b\n")
    problem = table('x,kind\n"1.234,5",a\n2.500,b\n', test_path=str(tmp_path / "test.csv"))
    assert problem._encoded.test[0].tolist() == problem.train[0][1:].tolist() == [[1.0]]


def test_test_file_is_scaled_like_the_training_file_and_errors_have_the_labels_unit(table, tmp_path):
    (tmp_path / "test.csv").write_text("kind;town;x\n23,5;Ulm;5\n")
    problem = table("x,town,kind\n1,Bonn,0.5\n3,Bonn,10.5\n", test_path=str(tmp_path / "test.csv"), hidden_sizes=[])
    model = problem.build_model(torch.device("cpu"), 0)
    model.load_state_dict({"0.weight": torch.tensor([[1.0, 0.0]]), "0.bias": torch.zeros(1)})  # predicts 20.5 for 5
    expected = pytest.approx({"train/loss": 0, "eval/loss": (3 / 5) ** 2, "eval/rmse": 3})
    assert problem.evaluate(model) == expected and problem.evaluate_ensemble([model, model]) == expected


def test_labels_that_look_like_one_class_get_a_note(table):
    assert "'Cat.' and 'cat' are two classes" in table(TEXT + "1,Ulm,Cat.\n").notices()[1]


def test_settings_choose_columns_and_random_rows_are_held_out(table):
    text = "id,name,zip,kind\n" + "".join(f"{i},n{i},{i % 3},{i // 50}\n" for i in range(100))
    problem = table(text, ignore=["id"], categorical=["zip"], test_fraction=0.5)
    assert problem.outer_sizes == (3, 2) and problem.num_samples == 50 and problem.notices()[1].endswith(": name")
    assert table(text, task="regression").outer_sizes == (1, 1)


@pytest.mark.parametrize(("other", "decimal", "larger"), [("1", "point", 1), ("1", "comma", 0), ("1,5", "auto", 0)])
def test_the_setting_or_another_column_decides_the_decimal_separator(table, other, decimal, larger):
    assert torch.argmax(table(f"x;y;kind\n1.234;{other};a\n2;1;b\n", decimal=decimal).train[0][:, 0]) == larger


@pytest.mark.parametrize(
    ("text", "settings", "words"),
    [
        (TEXT, {"label": "class"}, "problem.label=class .* size, town, kind"),
        (TEXT, {"ignore": ["city"]}, "problem.ignore=city is not in the header"),
        (TEXT, {"ignore": ["size", "town"]}, "no columns to predict"),
        (TEXT, {"task": "regression"}, "texts, such as 'dog'"),
        (TEXT + "big,Ulm,cat\n", {}, "line 6 .*'big'.* size"),
        (TEXT + "inf,Ulm,cat\n", {}, "line 6 has 'inf'"),
        (TEXT + "1,5,Ulm,cat\n", {}, "line 6 has 4 cells"),
        (TEXT + '1,Ulm,"cat\n2,Ulm,dog\n', {}, "line 6 is not CSV"),
        (TEXT + "Total,,3\n", {}, "line 6 is a total"),
        (TEXT.replace("dog", "cat"), {}, "no two different values"),
        (TEXT.replace("town", "size"), {}, "two columns named size"),
        ("x;kind\n1,234;a\n2;b\n", {}, "line 2 .*1,234 in x.*1234 or 1.234"),
        ("x,kind\n", {}, "no rows"),
        ("", {}, "no header"),
        (TEXT + "1,Ulm\n", {}, "line 6 has 2 cells"),
        (TEXT + '1,"Ulm\nSüd",cat\n\n2,"a,b"\n', {}, "line 9 has 2 cells"),
        (TEXT + '1,"Ulm,cat\n2,"Bonn",dog\n', {}, "line 6 is not CSV"),
        (TEXT, {"label": "dog"}, "problem.label=dog is not in the header"),
        (TEXT, {"label": "Bonn"}, "problem.label=Bonn is not in the header"),
        (TEXT.replace("\n1000", "\n$1000").replace("\n7", "\n€7"), {}, "line 5 has €7.5 in size, and an earlier"),
        (BARE, {}, "problem.label=kind .*no header.*position.*0 to 2"),
        (BARE, {"label": "cat"}, "has no header"),
        (BARE, {"label": 9}, "problem.label=9 is not a column"),
        (BARE, {"label": 0.5}, "has no header"),
        (BARE + "1,2\n", {"label": 2}, "line 61 has 2 cells, and line 1 has 3"),
        ("a,b\nc,d\ne,f\n", {"label": 1}, "line 1 may be a header or a sample"),
        ("1,2,3\n" + BARE, {"label": 2}, "may be a name in line 1 .* or problem.label=-1"),
        (with_column("size", [*range(50), "ca. 12", "ca. 14"]), {}, "line 52 has 'ca. 12' among the numbers"),
        ("x,kind\n" + "1,0\n2,1\n3,1\n4,yes\n" * 2, {}, "line 5 .*'yes'.* kind"),
        (LINES + '\n{"size": 1,}\n', {}, "line 6 is not JSON"),
        (LINES + "[1, 2]\n", {}, "line 5 is not a JSON object"),
        (LINES + '{"size": ' + "[" * 100_000, {}, "line 5 is not JSON"),
        (LINES + '{"size": "big", "kind": "cat"}', {}, "line 5 has 'big' among the numbers"),
        (FRAME.replace(7.5, float("inf")).to_parquet(), {}, "row 4 has 'inf'"),
        (FRAME.to_parquet()[:-9], {}, "cannot be read as Parquet"),
        (FRAME[:0].to_parquet(), {}, "no rows"),
    ],
    ids=lambda value: repr(value)[-30:],
)
def test_a_mistake_is_refused_in_one_sentence(table, text, settings, words):
    with pytest.raises(UserError, match=words):
        assert table(text, **settings).num_samples


@pytest.mark.parametrize(
    ("text", "settings"),
    [
        (BARE, {"label": 2}),  # which is also the first cell
        (BARE.replace("\n", ",\n"), {"label": -1}),
        ("Pets,,\n" + BARE, {"label": 2}),
        (text_of(SAMPLES, ";").replace(".", ","), {"label": 2}),
        (text_of(SAMPLES, "   ").replace("   c", "\tc").replace("   d", "\td"), {"label": 2}),
        (text_of([f"n{i}", *row] for i, row in enumerate(SAMPLES)), {"label": 3, "ignore": [0]}),
        (NAMED, {"label": 2}),
        (NAMED, {"label": 2, "header": True}),  # the second line has a 2
        ("of,in,in\nsize,2020,2021\n" + BARE, {"label": 2021}),
        ("0,1,2\n" + BARE, {"label": 2}),
        (pd.DataFrame(SAMPLES).to_csv(), {"label": 2}),
        ("2019,2020,2021\n" + BARE, {"label": 2021}),
        ("400,402,cat\n" + BARE, {"label": "cat"}),
        ("3,1,2\n" + BARE, {"label": 2, "header": True}),
        (pd.DataFrame(SAMPLES).rename(columns=str).to_parquet(), {"label": -1}),
    ],
    ids=lambda value: repr(value)[:20],
)
def test_the_label_is_found_with_and_without_a_header_and_no_row_is_lost(table, text, settings):
    expected = table(NAMED)
    assert expected.num_samples == len(SAMPLES)
    assert same_rows(table(text, **settings), expected)


def test_a_first_row_of_categories_is_a_sample_and_a_note_says_so(table):
    problem = table("p,x,s\ne,x,y\ne,b,s\np,b,y\n", label=0)
    assert problem.train[1].tolist() == [1, 0, 0, 1] and "is taken as a sample" in problem.notices()[1]
    assert table("a,b\nc,d\ne,f\n", label=1, header=False).num_samples == 3


@pytest.mark.parametrize(
    ("name", "cells"),
    [
        ("booking", [f"{'B/7 ' * (i % 4 == 0)}{4000 + i}" for i in range(100)]),
        ("CustomerID", [*range(99), "guest"]),
    ],
)
def test_ids_that_are_partly_numbers_are_left_out(table, name, cells):
    problem = table(with_column(name, cells))
    assert problem.outer_sizes == (1, 2) and problem.notices()[1].endswith(f": {name}")


@pytest.mark.parametrize("form", ["{} kg", "{}kg", "{} °C", "{} km/h", "₹{}", "R$ {}", "{} EUR", "{} GB", "{}k"])
def test_a_column_of_numbers_with_a_common_unit_is_numeric(table, form):
    expected = table(with_column("weight", range(40, 90)))
    assert expected.num_samples == 50
    problem = table(with_column("weight", map(form.format, range(40, 90))))
    assert same_rows(problem, expected) and "weight" in problem.notices()[1]


@pytest.mark.parametrize(
    "cells",
    [
        ["0", "1", "2", "3+"],
        ["36 months", "60 months"],
        [f"{i} {'kg' if i % 5 else 'lb'}" for i in range(30)],
        [f"{i}{'k' * (i % 5 > 0)}" for i in range(30)],
    ],
)
def test_numeric_looking_columns_that_are_read_as_categories_are_named(table, cells):
    problem = table(with_column("size", cells * 4))
    assert problem.outer_sizes == (1 + len(cells), 2) and problem.notices()[1].endswith(": size")


def test_json_numbers_use_points_even_if_text_columns_use_decimal_commas(table):
    rows = [{"x": 1.234, "y": "1,5", "kind": True}, {"x": 2, "y": "2,5", "kind": False}]
    assert table("\n".join(map(json.dumps, rows))).train[0].tolist() == [[-1, -1], [1, 1]]


@pytest.mark.parametrize(
    ("text", "test", "words"),
    [
        (NAMED, NAMED + "1,2,cat.\n", "line 62 .*'cat.'.*'cat', 'dog'"),
        (NAMED, NAMED + BARE * 2 + "1,2,Cat\n", "line 182 has the label 'Cat'"),
        (NAMED, "a,b,kind\n1,2,0\n", "line 2 has the label '0'"),
        (NAMED, "a,b,kind\n1,2,?\n", "no row with a label"),
        ("x,kind\n" + "1,0\n2,1\n" * 2, "x,kind\n1,1\n2,2\n", "line 3 has the label 2,"),
        ("x,kind\n" + "1,0\n2,1\n" * 2, "x,kind\n1,0.25\n", "line 2 has the label 0.25,"),
        ("x,kind\n1,1.5 kg\n2,2.5 kg\n", "x,kind\n1,3.5 lb\n", "line 2 has '3.5 lb'"),
        (BARE, text_of([1, *row] for row in SAMPLES), "has 4 columns, and .* has 3"),
    ],
    ids=lambda value: value[-20:],
)
def test_a_test_file_that_does_not_match_is_refused(table, tmp_path, text, test, words):
    (tmp_path / "test.csv").write_text(test)
    with pytest.raises(UserError, match=words):
        assert table(text, label=-1, test_path=str(tmp_path / "test.csv")).num_samples


def test_a_rare_class_of_the_test_file_gets_a_note(table, tmp_path):
    (tmp_path / "test.csv").write_text(NAMED + BARE + "1,2,emu\n")
    assert "1 of 121 test rows" in table(NAMED, test_path=str(tmp_path / "test.csv")).notices()[-1]


def test_a_tables_data_version_is_the_files_stamp_only_if_it_is_read_unchanged(table, tmp_path):
    for text, label, is_plain in [(NAMED, "kind", True), (BARE, 2, False), (FORMS["units"], "kind", False)]:
        assert (table(text, label=label).data_version() == joined([stamp(tmp_path / "t.csv")])) == is_plain


def test_matching_column_names_takes_linear_time(table, tmp_path, monkeypatch):
    names, calls = [f"g{i}" for i in range(300)], []
    rows = [[*range(i, 300 + i), i] for i in range(3)]
    (tmp_path / "test.csv").write_text(text_of([[*map(str.upper, names), "kind"], *rows]))
    monkeypatch.setattr(columns, "folded", lambda name: calls.append(name) or name.lower())
    problem = table(text_of([[*names, "kind"], *rows]), test_path=str(tmp_path / "test.csv"), ignore=names[:100])
    assert problem.outer_sizes == (200, 3) and len(calls) < 10 * len(names)


def test_a_year_as_label_names_a_column_and_is_not_taken_for_a_position(table):
    rows = [[1000 + 37 * i, 3000 - 29 * i, 1500 + 31 * i] for i in range(60)]
    expected = table(text_of([["a", "b", "kind"], *rows])).train
    assert all(map(torch.equal, table(text_of([[2010, 2015, 2019], *rows]), label=2019).train, expected, strict=True))


@pytest.mark.parametrize(
    ("name", "cells", "is_left_out"),
    [
        ("Id", range(1, 41), True),
        ("row", [7 * i % 40 for i in range(40)], True),
        ("PassengerId", range(892, 1012, 3), True),
        ("index", range(5, 125, 3), True),
        ("Id", [*range(39), ""], True),
        ("Id", [*range(39), 7], True),
        ("year", range(1980, 2020), False),
        ("paid", range(892, 1012, 3), False),
        ("shop_id", [i // 2 for i in range(40)], False),
    ],
)
def test_a_column_that_numbers_the_rows_is_left_out_with_a_note(table, name, cells, is_left_out):
    text = text_of([[name, "x", "kind"], *([cell, i + 0.5, i // 20] for i, cell in enumerate(cells))])
    made = table(text)
    assert made.train[0].shape[1] == (1 if is_left_out else 2)
    assert any("left out" in note and note.endswith(name) for note in made.notices()) == is_left_out
    assert table(text, keep_row_numbers=True).train[0].shape[1] > 1


@pytest.mark.parametrize(("name", "num_features"), [("day", 2), ("Id", 1)])
def test_a_regression_keeps_a_counting_column_unless_it_is_named_as_an_id(table, name, num_features):
    text = text_of([[name, "x", "kind"], *([i, i % 7, i + 0.5] for i in range(40))])
    assert table(text).train[0].shape[1] == num_features


def test_row_numbers_stay_if_there_is_no_other_column(table):
    assert table(text_of([["step", "kind"], *([i, i // 20] for i in range(40))])).train[0].shape[1] == 1


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize(("first", "num_tables"), [(0, 2), (0.5, 1)], ids=["row numbers", "other numbers"])
def test_runs_from_before_row_numbers_were_left_out_compete_only_on_the_same_columns(tmp_path, first, num_tables):
    rows = [[first + i, i % 7, i // 20] for i in range(40)]
    (tmp_path / "t.csv").write_text(text_of([["Id", "x", "kind"], *rows]))
    chosen = ["problem=table", f"problem.path={tmp_path / 't.csv'}", "problem.label=kind", "algorithm=sgd"]
    chosen += ["hardware=sim_ethernet", "baseline=none", "tracking=files", "budget.epochs=1", f"runs_dir={tmp_path}"]
    assert command(*chosen, "~problem.keep_row_numbers").returncode == 0
    assert command(*chosen, "seed=1").returncode == 0
    comparison = twinclock.compare(tmp_path)
    assert len(comparison.answers) == len(comparison.to_dataframe()) == num_tables


@pytest.mark.slow
def test_a_run_from_before_two_settings_for_reading_keeps_its_columns_and_rows(tmp_path):
    rows = ([i, i + 0.5, ("AF", "EU", "NA")[i // 20]] for i in range(60))
    (tmp_path / "t.csv").write_text(text_of([["Id", "x", "kind"], *rows]))
    folder = tmp_path / "run"
    chosen = ["problem=table", f"problem.path={tmp_path / 't.csv'}", "problem.label=kind", "algorithm=sgd"]
    chosen += ["hardware=sim_ethernet", "baseline=none", "tracking=files", "budget.epochs=2", "budget.observations=1"]
    chosen += ["checkpoint.every_epochs=1", "checkpoint.keep=1", f"runs_dir={tmp_path}", f"hydra.run.dir={folder}"]
    chosen += ["problem.categorical=[kind]", "~problem.keep_row_numbers", "~problem.na_is_missing"]
    assert command(*chosen).returncode == 0
    for file in [folder / "manifest.json", *folder.glob(".hydra/*.yaml")]:  # an earlier command had no such overrides
        file.write_text(re.sub(r"~problem\.\w+", "seed=0", file.read_text()))
    done = command(f"resume={folder}", "budget.epochs=3")
    assert done.returncode == 0, done.stderr
    assert "2 classes, from 2 numeric" in done.stdout + done.stderr
    assert "were changed" not in done.stdout + done.stderr
