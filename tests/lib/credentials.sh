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

# issue FILE AUTHORITY NAME DAYS
issue() {
    echo "subjectAltName=DNS:localhost,DNS:$3" >names
    openssl x509 -req -in request -CA "$2" -CAkey "$2.key" -extfile names -days "$4" -out "$1"
}
for id in 1 2; do
    issue cert$id ca raftguard-$id.orders.test 1
    issue other$id other-ca raftguard-$id.orders.test 1
done
issue expired1 ca raftguard-1.orders.test -1
issue foreign1 ca raftguard-1.billing.test 1
