# SPDX-License-Identifier: Apache-2.0
"""The rows as a table and as a picture."""
import itertools


def by_load(rows):
    return [(load, list(group)) for load, group in itertools.groupby(rows, lambda row: row["load"])]


def table(rows):
    lines = []
    for load, group in by_load(rows):
        lines.append(f"\n{load:36} writes/s  (lowest to highest)  ratio  CPU us   p99 ms  peak MiB")
        for row in group:
            rates = [run["writes_per_s"] for run in row["runs"]]
            spread = f"({min(rates):,.0f} to {max(rates):,.0f})"
            goal = f"  {row['goal']}: {'met' if row['ok'] else 'MISSED'}" if row["goal"] else ""
            lines.append(f"  {row['label']:34}{row['writes_per_s']:9,.0f} {spread:>20}"
                         f"{row['writes_per_s'] / group[0]['writes_per_s']:7.2f}"
                         f"{row['cpu_us_per_write']:8.1f}{row['p99_ms']:9.1f}{row['peak_mib']:10,.0f}{goal}")
    return "\n".join(lines) + "\n\nRatio: to the first row. CPU: of three nodes, a write. Peak: of one node.\n"


def picture(rows):
    """Bars, all on one scale."""
    most = max(row["writes_per_s"] for row in rows)
    parts, y = ['<text x="12" y="26" font-size="17">Replicated, synced writes a second</text>'], 30
    for load, group in by_load(rows):
        y += 30
        parts.append(f'<text x="12" y="{y}" font-weight="bold">{load}</text>')
        for row in group:
            y += 20
            width = 340 * row["writes_per_s"] / most
            colour = "#0b6bcb" if row["goal"] else "#9aa3ad"
            parts.append(f'<text x="220" y="{y}" text-anchor="end">{row["label"]}</text>'
                         f'<rect x="228" y="{y - 12}" width="{width:.1f}" height="15" fill="{colour}"/>'
                         f'<text x="{234 + width:.0f}" y="{y}">{row["writes_per_s"]:,.0f}</text>')
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" width="640" viewBox="0 0 640 {y + 16}" '
                      'font-family="sans-serif" font-size="13">',
                      '<rect width="100%" height="100%" fill="white"/>', *parts, "</svg>\n"])
