"""Rejection of file uploads in forms. `/api/uploads` reads the raw request body instead."""

from __future__ import annotations

from typing import Any

from django.core.exceptions import RequestDataTooBig
from django.core.files.uploadhandler import FileUploadHandler


class NoFiles(FileUploadHandler):
    """An upload handler that answers 400 to any form with a file, before reading the file."""

    def new_file(self, *args: Any, **named: Any) -> None:  # noqa: ARG002  Django fixes the signature
        raise RequestDataTooBig("No form takes a file here: send it to /api/uploads.")

    def receive_data_chunk(self, raw_data: bytes, start: int) -> bytes | None:  # noqa: ARG002
        return None

    def file_complete(self, file_size: int) -> None:  # noqa: ARG002
        return None
