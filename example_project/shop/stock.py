"""Import the stock from a CSV file in the background, while the page shows a progress bar."""

import codecs
import csv
import io
import re
import unicodedata
from collections.abc import Iterator

from django import forms
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render

from .tasks import import_stock

MAX_BYTES = 100_000
"""The rows are an argument of the task. Save a larger file to a storage, and pass its name."""

JOINERS = re.compile("[\u200c\u200d\U000e0020-\U000e007f]")
"""Invisible parts of emoji, flags and Persian words, which str.isprintable() refuses."""


def stock_page(request: HttpRequest) -> HttpResponse:
    form = StockForm(request.POST, request.FILES) if request.method == "POST" else StockForm()
    if form.is_valid():
        request.session["import"] = import_stock.enqueue(form.cleaned_data["file"]).id
        return redirect("stock")
    return render(request, "shop/stock.html", {"form": form})


class StockForm(forms.Form):
    file = forms.FileField(label="CSV file")

    def clean_file(self) -> dict[str, int]:
        file = self.cleaned_data["file"]
        if file.size > MAX_BYTES:
            raise forms.ValidationError(f"The file is larger than {MAX_BYTES:,} bytes.")
        try:
            return read_stock(file.read())
        except UnicodeError:
            raise forms.ValidationError('Save the file as "CSV UTF-8".') from None
        except (ValueError, csv.Error) as error:
            raise forms.ValidationError(str(error)) from None


def read_stock(content: bytes) -> dict[str, int]:
    """Return the stock by article; raise ValueError for the first invalid line."""
    is_utf_16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    text = unicodedata.normalize("NFC", content.decode("utf-16" if is_utf_16 else "utf-8-sig"))
    stock: dict[str, int] = {}
    for line, row in _rows(text):
        name, count = row.get("name", ""), row.get("stock", "")
        if not (len(name) <= 100 and _is_printable(name)):
            raise ValueError(f"Line {line}: the name must have 1 to 100 printable characters.")
        if name.lower() in ("total", "sum"):
            raise ValueError(f"Line {line} looks like a total: remove it.")
        if name in stock:
            raise ValueError(f"Line {line}: {name!r} is listed twice.")
        if not re.fullmatch(r"[0-9]{1,9}", count):
            raise ValueError(f"Line {line}: the stock must be 1 to 9 digits, not {count!r}.")
        stock[name] = int(count)
    return stock


def _is_printable(name: str) -> bool:
    visible = JOINERS.sub("", name).strip()
    return bool(visible) and visible.isprintable()


def _rows(text: str) -> Iterator[tuple[int, dict[str, str]]]:
    """Yield the rows below the header with their line numbers. The header decides the delimiter."""
    for delimiter in ",;\t":
        file, header = io.StringIO(text, newline=""), list[str]()
        reader = csv.reader(file, delimiter=delimiter, skipinitialspace=True)
        for row in reader:
            cells = [" ".join(cell.split()) for cell in row]
            names = [cell.lower() for cell in cells]
            if names.count("name") == names.count("stock") == 1:
                header = names
            elif header and any(cells[len(header) :]):
                raise ValueError(f"Line {reader.line_num} has more columns than the header.")
            elif header and any(cells):
                yield reader.line_num, dict(zip(header, cells, strict=False))
        if header:
            return
    raise ValueError('The file needs a header with the columns "name" and "stock".')
