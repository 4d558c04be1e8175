/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot's bytes, as an engine sees them. An error stays, so that an engine which overlooks one
 * cannot pass a part off as the whole. */
#include "raftlog/util/support.h"

#include <errno.h>

static bool goes_on(rguard_stream *s, bool right_way)
{
    if (s->status == 0 && !right_way) {
        s->status = -EINVAL;
    }
    if (s->status == 0 && s->canceled != NULL && atomic_load(s->canceled)) {
        s->status = RGUARD_ECANCELED;
    }
    return s->status == 0;
}

int rguard_stream_write(rguard_stream *out, const void *data, size_t len)
{
    if (goes_on(out, out->write != NULL) && len > 0) {
        out->status = out->write(out->user, data, len);
    }
    return out->status;
}

int rguard_stream_read(rguard_stream *in, void *buf, size_t len)
{
    if (goes_on(in, in->read != NULL) && len > 0) {
        in->status = in->read(in->user, buf, len);
    }
    return in->status;
}

bool rguard__form_is_plain(struct rguard_form form)
{
    return form.section == 0 && form.files == 0;
}

uint8_t *rguard__form_put(uint8_t *p, struct rguard_form form)
{
    return rguard__put32(rguard__put32(p, form.section), form.files);
}

bool rguard__form_get(const uint8_t *p, uint64_t bytes, struct rguard_form *form)
{
    *form = (struct rguard_form){rguard__get32(p), rguard__get32(p + 4)};
    return form->files <= 1 && form->section <= bytes &&
           (form->section == 0 || (form->section > 4 && form->section - 4 <= RGUARD_MAX_SECTION));
}
