# SPDX-License-Identifier: Apache-2.0
# The examples in C. Those in C++, Go and Rust say in their opening comments how they are built.

KV_SRC   := $(wildcard examples/kv/*.c examples/kv/*/*.c)

$(call program,rguard-kv,$(KV_SRC),-lmicrohttpd -llmdb)
$(call program,example-node,examples/node.c examples/kv/support/resp.c)
$(call program,dropin,examples/dropin.c)
$(call program,shards,examples/shards.c)

tools: $(addprefix $(B)/bin/,rguard-kv example-node dropin shards)

-include examples/sqlite/sqlite.mk
