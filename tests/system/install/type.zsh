# SPDX-License-Identifier: Apache-2.0
# Types lines with tabs at a real shell, and prints what it makes of each. usage: type.zsh bash|zsh SHARE LINE...
zmodload zsh/zpty
export TERM=vt100 PS1='ready> ' HISTFILE=
if [[ $1 == bash ]]; then
    zpty shell bash --norc -i
    load="for file in $2/bash-completion/completions/rguard-*; do . \$file; done"
else
    zpty shell zsh -f -i
    load="fpath+=($2/zsh/site-functions); autoload compinit; compinit -u -D"
fi
zpty -r shell screen '*ready> '
zpty -w shell "bindkey -e; $load; echo loaded\$?"
zpty -r shell screen '*loaded0*ready> '
for line in $@[3,-1]; do
    zpty -w shell $line$'\C-aecho >>typed \C-e; echo typed$?'
    zpty -r shell screen '*typed0*ready> '
done
zpty -d shell
cat typed; rm typed
