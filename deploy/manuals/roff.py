# SPDX-License-Identifier: Apache-2.0
"""Plain text as lines of man(7)."""
import re

SPECIAL = str.maketrans({"\\": r"\e", "-": r"\-", "'": r"\(aq", "`": r"\(ga", "~": r"\(ti", "^": r"\(ha", '"': r"\(dq"})


def escape(text):
    return re.sub(r"^\.", r"\\&.", text.translate(SPECIAL))


def bold(text):
    return rf"\fB{escape(text)}\fR"


def prose(text):
    """Options and functions are bold, and @parameters italic."""
    text = re.sub(r"\\-\\-\w(?:\w|\\-)*|\b\w+(?=\(\d?\))", r"\\fB\g<0>\\fR", escape(" ".join(text.split())))
    return re.sub(r"(?<![\w[])@(\w+)", r"\\fI\1\\fR", text)


def syntax(text):
    """What is typed as it stands is bold, and PLACEHOLDERS are italic."""
    return "".join(rf"\fI{escape(part)}\fR" if part[0].isupper() else bold(part) if re.search(r"\w", part)
                   else escape(part) for part in re.findall(r"[\w-]+|[^\w-]+", text))


def verbatim(lines):
    return [".EX", *map(escape, lines), ".EE", ".nh"]
