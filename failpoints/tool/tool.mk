# SPDX-License-Identifier: Apache-2.0
# rguard-fp sets the failpoints of a running process.

$(call program,rguard-fp,failpoints/tool/*.c,-ljson-c)
tools: $(B)/bin/rguard-fp
