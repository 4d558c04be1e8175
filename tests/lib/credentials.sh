#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Two authorities and certificates, good and bad, for the tests of the channel. All nodes share node.key.
# usage: credentials.sh DIR
set -eu
cd "$1"
for key in ca other-ca node; do
    openssl genpkey -algorithm ed25519 -out $key.key
done
for ca in ca other-ca; do
    openssl req -x509 -key $ca.key -subj /CN=$ca -out $ca
done
openssl req -new -key node.key -subj /CN=node -out request

# issue FILE AUTHORITY NAME VALIDITY...
issue() {
    echo "subjectAltName=DNS:localhost,DNS:$3" >names
    file=$1 ca=$2; shift 3
    openssl x509 -req -in request -CA "$ca" -CAkey "$ca.key" -extfile names -out "$file" "$@"
}
for id in 1 2; do
    issue cert$id ca raftguard-$id.orders.test -days 1
    issue other$id other-ca raftguard-$id.orders.test -days 1
done
# OpenSSL 3.0 knows only the first way, and 3.5 allows only the second.
issue expired1 ca raftguard-1.orders.test -days -1 ||
    issue expired1 ca raftguard-1.orders.test -not_before 20200101000000Z -not_after 20200102000000Z
issue foreign1 ca raftguard-1.billing.test -days 1
