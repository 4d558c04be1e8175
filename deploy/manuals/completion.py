# SPDX-License-Identifier: Apache-2.0
"""Completions for bash and zsh, from a tool's helps: commands, options, and the words that an option takes."""
import re
import shlex

OPTION = re.compile(r"(?<![\w-])((?:-\w, )?--?[a-z][\w-]*)(?: ([\w'][^ \]]*(?:\]\S*\w)?))?")
PATHS = {"F", "FILE", "D", "DIR", "SOCK", "CMD", "PATH"}


def options(help):
    """{name: (the syntax of its argument or "", its meaning)}"""
    found = {}
    for syntax, meaning in help.forms + help.terms:
        for names, argument in OPTION.findall(syntax):
            for name in names.split(", "):
                found[name] = argument or found.get(name, [""])[0], meaning.strip() if syntax[0] == "-" else ""
    return {"--help": ("", ""), **found}


def commands(help):
    starts = [syntax.removeprefix(help.command).strip() for syntax, _ in help.forms + help.terms]
    return sorted({word for start in starts for word in re.findall(r"^[a-z][\w-]*", start)})


def choices(argument):
    return " ".join(word for word in argument.split("|") if re.fullmatch(r"[a-z0-9][a-z0-9_-]*", word))


def pattern(help):
    """For the first word after the tool's name."""
    return help.command.partition(" ")[2] or "*"


def bash(name, helps):
    function = "_" + name.replace("-", "_")
    lines = [f"{function}() {{", "    local words commands word", "    case ${COMP_WORDS[1]} in"]
    for help in reversed(helps):
        lines += [f"    {pattern(help)})", f"        commands='{' '.join(commands(help))}'", "        case $3,$2 in"]
        for option, (argument, _) in options(help).items():
            if argument:
                action = "return" if argument in PATHS else f"words='{choices(argument)}'; compopt +o default"
                lines.append(f"        {option},*) {action} ;;")
        lines += [f"        *,-*) words='{' '.join(options(help))}' ;;", "        esac ;;"]
    return "\n".join(lines) + f"""
    esac
    for word in "${{COMP_WORDS[@]:1:COMP_CWORD-1}}"; do
        [[ " $commands " != *" $word "* ]] || commands=
    done
    mapfile -t COMPREPLY < <(compgen -W "${{words-$commands}}" -- "$2")
}}
complete -o default -F {function} {name}
"""


def zsh_arguments(help):
    for option, (argument, meaning) in options(help).items():
        meaning, label = (re.sub(r"[][:\\]", r"\\\g<0>", text) for text in (meaning, argument))
        action = "_files" if argument in PATHS else f"({choices(argument)})"
        yield option + (meaning and f"[{meaning}]") + (argument and f":{label}:{action}")
    if commands(help):
        yield f"{len(help.command.split())}:command:({' '.join(commands(help))})"
    yield "*:file:_files"


def zsh(name, helps):
    cases = [" \\\n    ".join([f"{pattern(help)}) _arguments :", *map(shlex.quote, zsh_arguments(help))]) + " ;;"
             for help in reversed(helps)]
    return "\n".join([f"#compdef {name}", "case $words[2] in", *cases, "esac", ""])
