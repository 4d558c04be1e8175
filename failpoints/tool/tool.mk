# SPDX-License-Identifier: Apache-2.0
# rguard-fp sets the failpoints of a running process, and rguard-chaos runs chaos scripts.

$(call program,rguard-fp,failpoints/tool/*.c guard/tool/json.c,-ljson-c)
tools: $(B)/bin/rguard-fp

# rguard-chaos is a script. Through this link it finds the programs of this build.
$(B)/bin/rguard-chaos: | $(B)/bin/rguard-fp
	ln -sfr failpoints/chaos/run.sh $@
tools: $(B)/bin/rguard-chaos
