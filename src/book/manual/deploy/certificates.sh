#!/bin/sh
# Creates a certificate authority, and with it a key and a certificate for three nodes and a client.
# Run this in a new directory, because it overwrites existing keys.
set -eu

openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -subj /CN=kvstore -keyout ca.key -out ca.pem

for name in node1 node2 node3 client; do
    openssl req -x509 -CA ca.pem -CAkey ca.key -newkey rsa:2048 -nodes -days 3650 \
        -subj "/CN=$name" -addext "subjectAltName=DNS:$name" \
        -addext basicConstraints=critical,CA:FALSE -keyout "$name.key" -out "$name.pem"
done
