# SPDX-License-Identifier: Apache-2.0
# How raftguard leaves the checkout: the installed tools and manual, packages, the tarball, a static rguard-kv.
# The Makefile installs the library itself.

##
## Installing and packaging
## make uninstall     remove what install has put there (same DESTDIR and PREFIX)
## make deb           Debian packages into build/deb/
## make dist          the sources of the last commit as build/raftguard-VERSION.tar.gz
## make static        build/static/rguard-kv, which needs no other file
## make install-check install into a temporary folder, use that as the manual says, remove it
## make parts-check   build and use the parts that stand alone, without libraft, and by FetchContent
## make static-check  clusters of the static rguard-kv, in an empty root and as the StatefulSet
## make bare-install  an installation on a bare Debian of this machine's release, from the packages, a git URL and the tarball (root)
## make reference     write the manual's tables of functions, callbacks and options, and Rust's declarations, from the headers
.PHONY: reference installable deb dist static install-check parts-check static-check bare-install

UNITDIR  ?= $(PREFIX)/lib/systemd/system
ZSHDIR   ?= $(PREFIX)/share/zsh/site-functions
MAN      ?= 1

INSTALLED := rguard-kv rguard-status rguard-member rguard-reject rguard-wal rguard-fp rguard-doctor rguard-recover rguard-backup
# rguard-converge and rguard-chaos need nodes with failpoints, and find them in libexec.
LIBEXEC := rguard-converge rguard-kv example-node example-sqlite example-sqlite-libraft
COMMANDS := $(INSTALLED) rguard-chaos rguard-converge rguard-sanitize
SYSTEMD  := raftguard@.service rguard-kv@.service rguard-backup@.service rguard-backup@.timer rguard-archive@.service
# The manual is installed with all that it links to or tells the reader to copy, each at its place in the tree.
DOCUMENTS := README.md CHANGELOG.md docs/README.md docs/*/*.md docs/*/*.svg $(LAYERS:%=%/README.md) $(HEADERS) wal/*/*.h guard/heap/heap.h \
    $(addsuffix /README.md,guard/heap raftlog/libraft raftlog/replica raftlog/tool/converge raftlog/tool/kv raftlog/main tests/sim tests/bench tests/bench/*) \
    deploy/manuals/*.txt asan-ci/recipes/* raftlog/bindings/cpp/*.hpp $(addprefix raftlog/bindings/rust/,Cargo.toml asan.sh *.rs src/*.rs) \
    raftlog/tool/kv/lmdb/store.c raftlog/tool/wal/tool.h raftlog/tool/status/status.h \
    $(wildcard $(foreach f,*.[ch] *.[ch]pp *.go go.mod *.py *.rs Cargo.toml README.md,examples/$f examples/*/$f examples/*/src/$f))

# ---- the files by which pkg-config and CMake find the library

# These belong to the whole library; parts.mk has those of the parts.
LINK_PC  := raftguard.pc raftguard-static.pc raftguard-failpoints.pc raftguard-rocksdb.pc
FILL     := sed -e 's|@PREFIX@|$(PREFIX)|; s|@LIBDIR@|$(LIBDIR)|; s|@VERSION@|$(VERSION)|' \
    -e 's|@PRIVATE@|liburing libssl libcrypto$(if $(HAVE_ISAL), libisal)|; s|@PARTS@|raftguard-wal raftguard-guard|' \
    -e 's|@ISAL@|$(if $(HAVE_ISAL),-lisal)|; s|@FOUND_LDFLAGS@|$(FOUND_LDFLAGS)|' \
    -e 's|@PUBLIC@|$(if $(LIBRAFT),,raft )libuv|; s|@RAFT_LIBS@|$(RAFT_LIBS)|; s|@RAFT_CFLAGS@|$(LIBRAFT:%=-I%/include)|; s| *$$||'
$(patsubst deploy/link/%.in,$(B)/%,$(wildcard deploy/link/*.in)): $(B)/%: deploy/link/%.in $$(call if_changed,$$@.flags,$$(FILL))
	@mkdir -p $(@D); rm -f $@ $@.flags
	$(FILL) $< > $@
	@$(call record,$@.flags,$(FILL))

# With these, a test node in Rust or Go can be linked against the build as against an installation.
tools: $(if $(VARIANT),,$(B)/raftguard-test-node.pc $(B)/raftguard-asan.pc $(B)/libraftguard-failpoints.a)

# $(call install_filled,FILES,FOLDER) is the command that installs such files into that folder of LIBDIR.
install_filled = for f in $(1); do $(FILL) deploy/link/$$f.in | install -D -m 644 /dev/stdin '$(TO_LIB)/$(2)/'$$f || exit; done

# ---- install

installable: $(BUILD)/has-build $(if $(filter 1,$(MAN)),$(BUILD)/has-install)
	+@$(PARALLEL) VARIANT= fp $(LIBEXEC:%=$(BUILD)/bin/%)
	+@$(PARALLEL) VARIANT=$(RELEASE) lib $(R)/libraftguard-main.a $(INSTALLED:%=$(R)/bin/%)

# In `make -j all install`, no two makes may work on the same objects.
installable: | $(filter all built lib tools,$(MAKECMDGOALS))

install: installable
	install -D -t '$(TO)/bin' $(INSTALLED:%=$(R)/bin/%)
	install -D -t '$(TO)/libexec/raftguard' $(LIBEXEC:%=$(BUILD)/bin/%)
	ln -sf ../libexec/raftguard/rguard-converge '$(TO)/bin/'
	ln -sf ../../bin/rguard-fp '$(TO)/libexec/raftguard/'
	install -D -t '$(TO)/share/raftguard/chaos' failpoints/chaos/*.sh
	chmod 644 '$(TO)/share/raftguard/chaos'/lib*.sh
	install -D -m 644 -t '$(TO)/share/raftguard/matrix' failpoints/matrix/*.py
	ln -sf ../share/raftguard/chaos/run.sh '$(TO)/bin/rguard-chaos'
	for f in asan-ci/*.py asan-ci/options/* asan-ci/recipes/* asan-ci/supp/*; do \
	    install -D -m 644 $$f '$(TO)/share/raftguard/'$$f || exit; \
	done
	install -t '$(TO)/share/raftguard/asan-ci' asan-ci/run
	ln -sf ../share/raftguard/asan-ci/run '$(TO)/bin/rguard-sanitize'
	install -D -m 644 -t '$(DESTDIR)$(UNITDIR)' $(SYSTEMD:%=deploy/%)
	sed -i 's|/usr/local|$(PREFIX)|' $(SYSTEMD:%='$(DESTDIR)$(UNITDIR)/%')
	install -D -t '$(TO)/share/raftguard' deploy/backup.sh
	install -D -m 644 deploy/sysusers.conf '$(TO)/lib/sysusers.d/raftguard.conf'
	install -D -m 644 -t '$(TO)/share/raftguard' $(addprefix deploy/,alerts.yml dashboard.json node.conf recovery.bt \
	    Containerfile archive.yml statefulset.yml kustomization.yaml program.conf)
	chmod 755 '$(TO)/share/raftguard/recovery.bt'
	for f in $(DOCUMENTS); do install -D -m 644 $$f '$(TO)/share/doc/raftguard/'$$f || exit; done
	sed -i 's|"\.\./\.\./|"$(PREFIX)/share/doc/raftguard/|' '$(TO)/share/doc/raftguard/examples/rust/Cargo.toml'
ifeq ($(MAN),1)
	python3 -B deploy/manuals --version $(VERSION) --date $(DATE) --docs '$(PREFIX)/share/doc/raftguard' \
	    --share '$(TO)/share' --zsh '$(DESTDIR)$(ZSHDIR)' --headers $(HEADERS) --tools $(COMMANDS:%='$(TO)/bin/%')
endif

uninstall:
	rm -rf $(foreach d,libexec share share/doc,'$(TO)/$d/raftguard')
	rm -f $(SYSTEMD:%='$(DESTDIR)$(UNITDIR)/%') '$(TO)/lib/sysusers.d/raftguard.conf'
	rm -f $(foreach c,$(COMMANDS),'$(DESTDIR)$(ZSHDIR)/_$c' \
	    $(addprefix '$(TO)'/,bin/$c share/man/man1/$c.1 share/bash-completion/completions/$c))
	rm -f '$(TO)'/share/man/man3/raftguard-*.3 '$(TO)'/share/man/man3/rguard_*.3

reference:
	python3 -B deploy/manuals/reference.py
	declarations=$$(sh raftlog/bindings/rust/generate.sh) && printf '%s\n' "$$declarations" > raftlog/bindings/rust/src/sys.rs

# ---- tarball and packages

# DATE is the time of the last commit. In a tarball, the files have that time.
DATE     = $(or $(SOURCE_DATE_EPOCH),$(shell [ -e .git ] && git log -1 --format=%ct 2>/dev/null || stat -c %Y Makefile))
DIST     := raftguard-$(VERSION)
dist:
	@[ -e .git ] || { echo "raftguard: make dist needs a git checkout" >&2; exit 1; }
	@git diff --quiet HEAD || echo "raftguard: what is not committed is left out" >&2
	@mkdir -p $(BUILD)
	$(call say,tar,$(BUILD)/$(DIST).tar.gz) git -c tar.umask=022 archive --prefix=$(DIST)/ -o $(BUILD)/$(DIST).tar.gz HEAD

# The packages are built in a copy of the tree, where debian/ can be at the top.
DEB      := $(BUILD)/deb/$(DIST)
deb: $(BUILD)/has-deb
	@[ -z '$(LIBRAFT)' ] || { echo "raftguard: the packages depend on Debian's libraft; leave LIBRAFT out" >&2; exit 1; }
	rm -rf $(BUILD)/deb; mkdir -p $(DEB)
	cp -a Makefile LICENSE README.md CHANGELOG.md $(LAYERS) asan-ci deploy docs examples tests deploy/debian $(DEB)
	printf 'raftguard ($(VERSION)) unstable; urgency=medium\n\n  * See CHANGELOG.md in raftguard-doc.\n\n -- %s  %s\n' \
	    "$$(sed -n 's/^Maintainer: //p' deploy/debian/control)" "$$(date -uR -d @$(DATE))" > $(DEB)/debian/changelog
	cd $(DEB) && env -u MAKEFLAGS -u BUILD $(foreach f,CPPFLAGS CFLAGS LDFLAGS,-u $f) \
	    $(foreach f,CPPFLAGS CFLAGS LDFLAGS,DEB_$f_APPEND="$$GIVEN_$f") dpkg-buildpackage -b --no-sign -J$(JOBS)
	@ls $(BUILD)/deb/*.deb

# ---- rguard-kv in one file

static: $(BUILD)/has-build headers
	+@$(PARALLEL) VARIANT=small $(BUILD)/small/bin/rguard-kv-static
	install -D $(BUILD)/small/bin/rguard-kv-static $(BUILD)/static/rguard-kv

$(B)/bin/rguard-kv-static: deploy/static.sh $(KV_SRC:%.c=$(B)/obj/%.o) $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call say,ld,$@) bash $< $(COMPILE) -flto=auto $(filter-out -rdynamic,$(LDFLAGS)) \
	    $(filter %.o %.a,$^) $(patsubst -luv,-luv_a,$(LDLIBS)) -llz4 -ljson-c -lmicrohttpd -llmdb -o $@

# ---- checks

install-check: $(BUILD)/has-installed
	+@bash tests/system/install/from-source.sh

parts-check: $(BUILD)/has-installed
	@bash tests/system/install/parts.sh

static-check: $(BUILD)/has-installed static
	@bash tests/system/install/static.sh $(BUILD)/static/rguard-kv
	@RGUARD_STATIC=$(BUILD)/static/rguard-kv RGUARD_TESTING_BIN=$(BUILD)/static \
	    python3 -B tests/lib/suite.py tests/integration/test_statefulset.py

bare-install: $(BUILD)/has-bare $(BUILD)/has-lintian deb dist
	lintian --fail-on error,warning $(BUILD)/deb/*.changes
	@bash tests/lib/bare.sh $(BUILD) $(DIST) '$(NEEDED_installed)'
