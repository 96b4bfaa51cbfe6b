"""Unpack a file of a dataset, and name the formats that have to be converted first."""

import io
import re
import shlex
from pathlib import Path

from distsgd.core.text import decoded
from distsgd.runner.data import corpus_size
from distsgd.runner.data.files import bad_file
from distsgd.runner.data.text_files import unpacked_name
from distsgd.runner.errors import ConfigError, DataError

UNREADABLE = {  # the first bytes of a file -> what it is and how to convert it
    rb"PK\x03\x04": "a zip archive; unpack it with `unzip {}`",
    rb"(?s).{257}ustar(\0|  \0)": "a tar archive; unpack it with `tar -xf {}`",
    rb"7z\xbc\xaf": "a 7z archive; unpack it with `7z x {}`",
    rb"Rar!\x1a": "a RAR archive; unpack it with `unrar x {}`",
    rb"\x04\x22\x4d\x18": "compressed with lz4; unpack it with `lz4 -d {}`",
    rb"%PDF-": "a PDF; convert it with `pdftotext {}`",
    rb"\{\\rtf": "rich text; convert it with `pandoc {} -f rtf -t plain -o text.txt`",
    rb"\xd0\xcf\x11\xe0": "a Word or Excel file; save it as plain text or as CSV UTF-8",
    rb"ARROW1\0|\xff{4}": "an Arrow file; export it with `to_parquet` of the library that wrote it",
    rb"\x80[\x02-\x05]": "a Python pickle; export its texts as JSON Lines",
    rb"SQLite format 3\0": "an SQLite database; export it with `sqlite3 -json {} 'select text from TABLE'`",
    rb"\x89PNG|\xff\xd8\xff|GIF8[79]a": "an image; move it elsewhere",
    rb"version https://git-lfs": "a Git LFS pointer; fetch the data with `git lfs pull`",
}
ZIPPED = {  # formats that are zip archives inside
    **dict.fromkeys((".docx", ".odt", ".epub"), "a document; convert it with `pandoc {} -t plain -o text.txt`"),
    **dict.fromkeys((".xlsx", ".ods"), "a spreadsheet; save it as CSV UTF-8"),
    **dict.fromkeys((".npz", ".pt", ".pth"), "an archive of arrays; save the tokens with `numpy.save`"),
}


def text_in(path: Path) -> str:
    data = decompressed(path)
    try:
        return decoded(data, path)
    except ConfigError as error:
        raise DataError("dataset.root", ..., str(error)) from error


def decompressed(path: Path) -> bytes:
    """Return the decompressed bytes of a file. Refuse formats that have to be converted first."""
    quoted = shlex.quote(str(path))
    try:
        data = path.read_bytes()
    except OSError as error:
        raise bad_file(path, f"cannot be read ({error})") from error
    for begins, (kind, unpack) in corpus_size.PACKED.items():
        if not data.startswith(begins):
            continue
        try:
            data = corpus_size.unpacked(unpack(packed := io.BytesIO(data)), path)
            if packed.read().strip(b"\0"):  # bzip2 and xz stop in silence at a later stream that is damaged
                raise OSError("a part of it is damaged")
            break
        except DataError, MemoryError:
            raise
        except ImportError:
            remedy = f"unpack it with `zstd -d --long=31 {quoted}`, or use another build of Python"
            raise bad_file(path, "needs a Python that was built with zstd", remedy) from None
        except Exception as error:  # each format has its own errors
            remedy = f"download it again, or unpack it with `{kind} -d {quoted}`"
            raise bad_file(path, f"cannot be read as a {kind} file ({error})", remedy) from error
    if data[:4] == data[-4:] == b"PAR1" and unpacked_name(path).suffix.lower() != ".parquet":
        raise bad_file(path, "is a parquet file", "rename it, so that it ends in .parquet")
    for begin, what in UNREADABLE.items():
        if re.match(begin, data):
            advice = ZIPPED.get(path.suffix.lower(), what).format(quoted)
            raise bad_file(path, f"is {advice}", "then set dataset.root to only the text files, as in 'texts/*.txt'")
    return data
