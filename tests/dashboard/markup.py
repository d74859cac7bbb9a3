"""Patterns that find inline scripts and styles in pages."""

from __future__ import annotations

import re

INLINE = re.compile(r"<style|\sstyle=|<script(?![^>]*\ssrc=)[^>]*>|\son\w+=|javascript:", re.IGNORECASE)
