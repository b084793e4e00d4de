# Judges a report of cargo-semver-checks: every finding must be a listed addition to a growing type.
#
#   awk -v status=EXIT_CODE -f findings.awk additions.txt REPORT

BEGIN {
    ADDITION = "^(enum_variant_added|enum_struct_variant_field_added|constructible_struct_adds_field):$"
    GROWING = " in (.*/)?src/service/(registry|cluster/rpc)/"
    HAS_FINDINGS = 100
}

FILENAME == ARGV[1] { listed[$0]; next }

/^--- (failure|warning) / { lint = $3; in_findings = 0 }
/^Failed in:/ { in_findings = 1 }

in_findings && /^  / {
    name = substr($0, 3)
    sub(/ in .*/, "", name)
    if (lint ~ ADDITION && $0 ~ GROWING && name in listed) {
        print "listed addition: " name
        accepted++
    } else {
        print "INCOMPATIBLE " lint $0
        rejected++
    }
}

END { exit (rejected || !(status == 0 || status == HAS_FINDINGS && accepted)) }
