#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Has porcupine judge the history of a soak, with its own reader and its own model of a store.
# Needs go, and a checkout of github.com/anishathalye/porcupine, which is not changed.
set -eu
if [ $# -ne 2 ] || [ ! -f "$1/porcupine_test.go" ] || [ ! -s "$2" ]; then
    echo 'usage: porcupine.sh CHECKOUT HISTORY' >&2
    exit 64
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp -R "$1"/. "$work"
ln -s "$(realpath "$2")" "$work/history.edn"
cd "$work"
cat >history_test.go <<'END'
package porcupine

import (
	"testing"
	"time"
)

func TestHistory(t *testing.T) {
	events := parseKvLog("history.edn")
	verdict := CheckEventsTimeout(kvModel, events, 5*time.Minute)
	t.Logf("%d operations: %s", len(events)/2, verdict)
	if len(events) == 0 || verdict != Ok {
		t.Fail()
	}
}
END
GOPROXY=off go test -vet=off -v -run '^TestHistory$' .
