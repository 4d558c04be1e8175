# SPDX-License-Identifier: Apache-2.0
# The examples in C. Those in C++, Go and Rust say in their opening comments how they are built.

# This is empty under a sanitizer, which has a heap of its own.
EXAMPLE_HEAP := $(addprefix $(B)/,$(filter %.a,$(HEAP)))

$(call program,example-node,examples/node.c $(TEST_NODE_SRC),$(EXAMPLE_HEAP))
$(call program,shards,examples/shards.c)
$(call program,leaders,examples/leaders.c,$(EXAMPLE_HEAP))
$(B)/bin/example-node $(B)/bin/leaders: $(EXAMPLE_HEAP)

tools: $(addprefix $(B)/bin/,example-node leaders shards)

include raftlog/tool/converge/baseline/sqlite.mk
