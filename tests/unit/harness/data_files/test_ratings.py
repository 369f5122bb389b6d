"""Ratings in the forms in which people save them: the same ratings, or one sentence that names the line."""

import pytest

from harness.data_files.ratings import read
from harness.errors import UserError

LINES = [(1, 31, 2.5, 1260759144), (1, 1029, 3.0, 1260759179), (7, 31, 4.5, 1260759182)]
FORMATS = {
    "ratings.csv": ("userId,movieId,rating,timestamp\n", ","),
    "u.data": ("", "\t"),
    "ratings.dat": ("", "::"),
    "plain": ("", " "),
}


def text(name, columns=4):
    header, separator = FORMATS[name]
    return header + "".join(separator.join(map(str, line[:columns])) + "\n" for line in LINES)


def write(folder, name, content):
    path = folder / name
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    return path


@pytest.mark.parametrize("columns", [3, 4])
@pytest.mark.parametrize("name", FORMATS)
def test_every_movielens_format_is_read(tmp_path, name, columns):
    ratings = read(write(tmp_path, name, text(name, columns)))
    assert ratings.users.tolist() == [1, 1, 7]
    assert ratings.items.tolist() == [31, 1029, 31]
    assert ratings.values.tolist() == [2.5, 3.0, 4.5]


LAYOUTS = {
    "Windows": lambda s: s.replace("\n", "\r\n"),
    "old Mac": lambda s: s.replace("\n", "\r"),
    "a byte-order mark": lambda s: "\ufeff" + s,
    "blank lines": lambda s: s.replace("\n", "\n\n") + "\n \n",
    "semicolons": lambda s: s.replace(",", ";"),
    "tabs": lambda s: s.replace(",", "\t"),
    "bars": lambda s: s.replace(",", "|"),
    "blanks": lambda s: s.replace(",", "  "),
    "decimal commas": lambda s: s.replace(",", ";").replace(".", ","),
    "tabs and decimal commas": lambda s: s.replace(",", "\t").replace(".", ","),
    "blanks after commas": lambda s: s.replace(",", ", "),
    "quotes": lambda s: '"' + s.strip().replace(",", '","').replace("\n", '"\n"') + '"',
    "Excel's first line": lambda s: "sep=;\n" + s.replace(",", ";"),
    "a title": lambda s: "Ratings of May\n\n" + s,
    "capitals": lambda s: s.replace("userId,movieId,rating", "USER_ID,MOVIE_ID,RATING"),
    "words": lambda s: s.replace("userId,movieId,rating", "user id,item id,user rating"),
    "an empty column": lambda s: s.replace("\n", ",\n"),
    "rows of separators": lambda s: s + ",,,\n,,,\n",
    "ids with a point": lambda s: s.replace("\n1,", "\n1.0,").replace("\n7,31", "\n7.0,31.00"),
    "exponents": lambda s: s.replace("2.5", "25e-1"),
    "columns in another order": lambda s: "\n".join(",".join(reversed(line.split(","))) for line in s.split("\n")),
    "numbered rows": lambda s: "\n".join(f"{n or ''},{line}" for n, line in enumerate(s.strip().split("\n"))),
    "number of stars": lambda s: s.replace("rating", "num_stars"),
    "something else rated": lambda s: s.replace("movieId", "what"),
}


@pytest.mark.parametrize("change", LAYOUTS.values(), ids=LAYOUTS)
def test_ratings_are_read_from_every_supported_file_layout(tmp_path, change):
    ratings = read(write(tmp_path, "ratings.csv", change(text("ratings.csv"))))
    assert ratings.users.tolist() == [1, 1, 7]
    assert ratings.items.tolist() == [31, 1029, 31]
    assert ratings.values.tolist() == [2.5, 3.0, 4.5]


@pytest.mark.parametrize(
    "other", ["rating_id", "rating_timestamp", "avg_rating", "critic_score", "facebook_id", "item_name", "user_age"]
)
@pytest.mark.parametrize("names", ["user_id,item_id,rating", "user,item,stars", "User-ID,ISBN,Book-Rating"])
def test_a_column_with_a_similar_name_is_not_read(tmp_path, other, names):
    path = write(tmp_path, "ratings.csv", f"{other},{names}\n101,1,7,4.5\n102,2,8,3\n")
    if (other, names[-11:]) == ("critic_score", "Book-Rating"):  # either may be the rating
        with pytest.raises(UserError, match="a header like userId,movieId,rating"):
            read(path)
    else:
        assert [each.tolist() for each in vars(read(path)).values()] == [[1, 2], [7, 8], [4.5, 3]]


def test_long_ids_stay_distinct(tmp_path):
    ids = [76561197960265729 + user for user in range(12)] + [2**63 - 1]
    ratings = read(write(tmp_path, "steam.csv", "".join(f"{each},10,1\n" for each in ids)))
    assert ratings.users.tolist() == ids


@pytest.mark.parametrize(
    "content",
    [
        "user_id,item_id,rating\nB2,x,2.5\nA1,y,3\nB2,y,4\n",
        "user2,item1,2.5\nuser1,item2,3\nuser2,item2,4\n",
        "2::034::2.5\n1::34X::3\n2::34X::4\n",
        'user;movie;stars\n王;"A; 1,000";2,5\n李;B;3\n王;B;4\n',
        "jö\tx\t2.5\njä\ty\t3\njö\ty\t4\n".encode("cp1252"),
        f"{2**64 + 1},1,2.5\n{2**64},2,3\n{2**64 + 1},2,4\n",
        "null,N/A,2.5\nNA,nan,3\nnull,nan,4\n",
    ],
    ids=["header", "no header", "digits first", "quotes", "Windows", "beyond int64", "spelled as missing"],
)
def test_text_ids_are_numbered(tmp_path, content):
    ratings = read(write(tmp_path, "ratings.csv", content))
    assert [each.tolist() for each in vars(ratings).values()] == [[1, 0, 1], [0, 1, 1], [2.5, 3, 4]]


DAMAGED = [
    ("a word", "1,2,3\n1,3,good\n", "line 2: must be user, item and rating, .* the rating a number"),
    ("a word in a file with a header", "userId,movieId,rating\n1,2,3\n\n1,2,x\n", "line 4: .* got '1,2,x'"),
    ("a line that is too short", "1 2 3\n4 5\n", "line 2: .* got '4 5'"),
    ("an id with a fraction", "1,2,3\n1.5,3,4\n", "line 2: .* the ids whole"),
    ("an id that a spreadsheet has rounded", "1,2,3\n7.65612E+16,3,4\n", "line 2: .* rounded long ids"),
    ("a missing id", "user,item,rating\nann,B0,5\n,B0,5\n", "line 3: .* got ',B0,5'"),
    ("text ids twice", "bob,B0,5\nann,B1,4\nbob,B0,3\n", "two ratings of item B0 by user bob"),
    ("nan", "1,2,3\n1,3,nan\n", "line 2: .* got '1,3,nan'"),
    ("nothing", "1,2,3\n1,3,\n", "line 2: .* got '1,3,'"),
    ("infinity", "inf,2,3\n", "line 1: .* got 'inf,2,3'"),
    ("a total", "1,2,3\nTotal,,3\n", "line 2: .* got 'Total,,3'"),
    ("another separator halfway", "1,2,3\n1;3;4\n", "line 2: .* got '1;3;4'"),
    ("LIBSVM text", "1 3:0.5 7:1\n", "line 1: .* got '1 3:0.5 7:1'"),
    ("Netflix's own format", "1:\n1488844,3,2005-09-06\n", "line 1: .* got '1:'"),
    ("a web page", "<html>\n<p>not found</p>\n", "line 1: .* a header like userId,movieId,rating, got '<html>'"),
    ("a title without a header", "Ratings\n1,2,3\n", "line 1: .* a header like userId,movieId,rating, got 'Ratings'"),
    ("a header that names no user", "source,target,rating\n1,2,3\n", "line 1: .* a header like userId,movieId,rating"),
    ("thousands or fractions", "1;2;1,234\n1;3;2,345\n", "such as 1,234, which may be 1234 or 1.234"),
    ("no lines", "", "holds no ratings"),
    ("nothing but a header", "userId,movieId,rating,timestamp\n", "holds no ratings"),
    ("a pair twice", "1,2,3\n4,2,3\n1,2,5\n", "has two ratings of item 2 by user 1: keep one of them"),
    ("bytes", bytes(range(128, 256)), "line 1: must be user, item and rating"),
]


@pytest.mark.parametrize(("content", "words"), [case[1:] for case in DAMAGED], ids=[case[0] for case in DAMAGED])
def test_a_damaged_file_is_refused_in_one_sentence(tmp_path, content, words):
    path = write(tmp_path, "ratings.txt", content)
    with pytest.raises(UserError, match=words) as error:
        read(path)
    message = str(error.value)
    assert message.startswith(f"{path} ") and "\n" not in message
