"""Encodes and reads the `.wandb` file of a run, which `wandb sync` uploads and `wandb leet` shows.

W&B's library takes two seconds to import and to start the service that writes this file, and cannot change a file once
it is written. The format is small, and its header has a version: protobuf messages of the type `Record`
(wandb/proto/wandb_internal.proto), framed as in a log of LevelDB. The tests read our files with W&B's own tools.
"""

import json
import struct
import zlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

HEADER = b":W&B\xe1\xbe\x00"  # a signature, a magic number, and version 0
BLOCK_BYTES = 2**15
CHUNK_HEADER = struct.Struct("<IHB")  # the checksum, the length and the type of a chunk
WHOLE, FIRST, MIDDLE, LAST = 1, 2, 3, 4  # the types of chunks; a record is split where a block ends
HISTORY, SUMMARY, FILES, STATS, METRIC, RUN, EXIT, ENVIRONMENT = 2, 3, 6, 7, 12, 17, 18, 26  # the fields of `Record`
RUN_FIELDS = {"id": 1, "entity": 2, "project": 3, "group": 6, "job_type": 7, "name": 8, "notes": 9}


def encode_run(fields: Mapping[str, Any], started_s: int, resumes: bool, git: Mapping[str, str] | None = None) -> bytes:
    """Return the record with which a run begins.

    Args:
        fields: id, entity, project, config, group, job_type, name, notes and tags, as `wandb.init` takes them.
        started_s: the run's start, in seconds since 1970.
        resumes: whether the rows are appended to those that the server has under this id.
        git: the `commit` and the `remote` of the user's repository.
    """
    parts = [_field(number, fields[name]) for name, number in RUN_FIELDS.items() if fields[name]]
    parts.append(_field(4, _encode_items(fields["config"])))  # config
    parts += [_field(10, tag) for tag in fields["tags"]]  # tags
    parts.append(_field(17, _field(1, started_s)))  # start_time.seconds
    parts += [_field(21, _encode_repository(git))] if git else []  # git
    parts.append(_field(24, resumes))  # resume
    return _field(RUN, b"".join(parts))


def encode_environment(git: Mapping[str, str]) -> bytes:
    """Return the record from which W&B makes `wandb-metadata.json`, with only the user's repository."""
    return _field(ENVIRONMENT, _field(9, _encode_repository(git)) + _field(199, "twinclock"))  # git, writer_id


def encode_files(paths: Iterable[str]) -> bytes:
    """Return the record that uploads pictures or other media, given their paths in the run's folder `files`."""
    return _field(FILES, b"".join(_field(1, _field(1, path) + _field(3, 2)) for path in paths))  # path, type=MEDIA


def encode_metric(name: str, step_metric: str | None = None, hidden: bool = False, summary: str | None = None) -> bytes:
    """Return the record of `run.define_metric` with these arguments. `summary` is None or "none"."""
    message = _field(2 if name.endswith("*") else 1, name)  # glob_name or name
    if step_metric:
        message += _field(4, step_metric)
    # The options are step_sync, hidden and defined.
    message += _field(6, _field(1, bool(step_metric)) + _field(2, hidden) + _field(3, True))
    if summary == "none":
        message += _field(7, _field(6, True))  # summary.none
    return _field(METRIC, message)


def encode_row(row: Mapping[str, Any], step: int) -> bytes:
    """Return the record of a row of the history."""
    return _field(HISTORY, _encode_items({**row, "_step": step}) + _field(2, _field(1, step)))  # item, step.num


def encode_summary(summary: Mapping[str, Any]) -> bytes:
    """Return the record that sets these keys of the summary."""
    return _field(SUMMARY, _encode_items(summary))


def encode_exit(exit_code: int, runtime_s: int) -> bytes:
    """Return the record with which a run ends."""
    return _field(EXIT, _field(1, exit_code) + _field(2, runtime_s))


def frame_records(records: Iterable[bytes], offset: int) -> bytes:
    """Return the bytes that add records to a file of `offset` bytes."""
    framed = bytearray()
    for record in records:
        rest = record
        is_first = True
        while rest:
            room = BLOCK_BYTES - (offset + len(framed)) % BLOCK_BYTES - CHUNK_HEADER.size
            if room < 0:  # not even a header fits, so the block is filled with zeros
                framed += bytes(room + CHUNK_HEADER.size)
                continue
            chunk, rest = rest[:room], rest[room:]
            kind_if_continued, kind_if_ended = (FIRST, WHOLE) if is_first else (MIDDLE, LAST)
            kind = kind_if_continued if rest else kind_if_ended
            framed += CHUNK_HEADER.pack(_compute_checksum(kind, chunk), len(chunk), kind) + chunk
            is_first = False
    return bytes(framed)


def read_records(content: bytes) -> Iterator[bytes]:
    """Yield the records in the content of a file, up to the first one that is damaged or cut short.

    >>> records = [encode_exit(0, 1), encode_summary({"long": "a" * BLOCK_BYTES})]
    >>> [*read_records(HEADER + frame_records(records, len(HEADER)))] == records
    True
    """
    offset = len(HEADER)
    record = b""
    while offset + CHUNK_HEADER.size <= len(content):
        room = BLOCK_BYTES - offset % BLOCK_BYTES
        if room < CHUNK_HEADER.size:
            offset += room
            continue
        checksum, length, kind = CHUNK_HEADER.unpack_from(content, offset)
        offset += CHUNK_HEADER.size + length
        chunk = content[offset - length : offset]
        if checksum != _compute_checksum(kind, chunk):
            return
        record += chunk
        if kind in (WHOLE, LAST):
            yield record
            record = b""


def field_numbers(record: bytes) -> set[int]:
    """Return the numbers of a record's fields, one of which is its kind, such as `HISTORY`.

    >>> field_numbers(encode_exit(0, 1)) == {EXIT}
    True
    """
    return set(_read_fields(record))


def read_run(content: bytes) -> dict[str, str]:
    """Return the entity, project, job type and name of the run in a file's content; {} if it has no run yet."""
    for record in read_records(content):
        if run := _read_fields(record).get(RUN):
            values = _read_fields(run)
            names = ("entity", "project", "job_type", "name")
            return {name: values.get(RUN_FIELDS[name], b"").decode(errors="replace") for name in names}
    return {}


def _read_fields(message: bytes) -> dict[int, bytes]:
    """Return the content of a message's fields, by their numbers. An integer field has empty content."""
    contents = {}
    offset = 0
    while offset < len(message):  # `Record` and `RunRecord` have only integers and fields with a length
        tag, offset = _read_varint(message, offset)
        value, offset = _read_varint(message, offset)
        length = value if tag & 7 == 2 else 0  # the last three bits are the wire type, and type 2 has a length
        contents[tag >> 3] = message[offset : offset + length]
        offset += length
    return contents


def _compute_checksum(kind: int, chunk: bytes) -> int:
    return zlib.crc32(bytes([kind]) + chunk)


def _encode_repository(git: Mapping[str, str]) -> bytes:
    return _field(1, git.get("remote", "")) + _field(2, git["commit"])  # remote_url, commit


def _encode_items(values: Mapping[str, Any]) -> bytes:
    """Encode the items of a row, a summary or a config: each has a key, and its value as JSON."""
    return b"".join(_field(1, _field(1, key) + _field(16, json.dumps(value))) for key, value in values.items())


def _field(number: int, value: int | str | bytes) -> bytes:
    """Encode one field of a protobuf message: an integer >= 0, a text, or an encoded message."""
    if isinstance(value, int):
        return _encode_varint(number << 3) + _encode_varint(value)
    content = value.encode(errors="replace") if isinstance(value, str) else value
    return _encode_varint(number << 3 | 2) + _encode_varint(len(content)) + content


def _encode_varint(value: int) -> bytes:
    """Encode an integer with seven bits a byte, lowest first. The eighth bit says that another byte follows."""
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + _encode_varint(value >> 7)


def _read_varint(content: bytes, offset: int) -> tuple[int, int]:
    if content[offset] < 128:
        return content[offset], offset + 1
    higher, end = _read_varint(content, offset + 1)
    return content[offset] & 127 | higher << 7, end
