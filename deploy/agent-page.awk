# Makes the manual page of a resource agent or fence agent from its meta-data.
# Usage: awk -v page=NAME -v section=N

function attribute(name,    found) {
    found = $0
    if (!sub(".*[ \n]" name "=\"", "", found)) return ""
    sub(/".*/, "", found)
    return found
}
function plain(text) {
    gsub(/&lt;/, "<", text); gsub(/&gt;/, ">", text)
    gsub(/&quot;/, "\"", text); gsub(/&amp;/, "\\&", text)
    gsub(/\\/, "\\e", text); gsub(/-/, "\\-", text)
    gsub(/\n\n/, "\n.PP\n", text); gsub(/\n[.']/, "\n\\\\&&", text)
    gsub(/^\n+|\n+$/, "", text)
    return text
}
function end() {
    printf ".TP\n.B %s\n%s", parameter, plain(short)
    if (required == "1") printf " (required)"
    if (value != "") printf " (default: %s)", plain(value)
    long = plain(long); gsub(/\n.PP\n/, "\n.IP\n", long)
    print ".\n" long
}

BEGIN { RS = "<" }
{
    tag = $0; sub(/[ >\n].*/, "", tag)
    text = $0; sub(/^[^>]*>/, "", text)
}
tag == "resource-agent" { short = attribute("shortdesc") }
tag == "longdesc" { long = text }
tag == "shortdesc" { short = text }
tag == "parameters" {
    printf ".TH %s %s\n.SH NAME\n%s \\- %s\n.SH DESCRIPTION\n%s\n.SH PARAMETERS\n",
        page, section, page, plain(short), plain(long)
}
tag == "parameter" {
    parameter = attribute("name")
    required = attribute("required")
    short = long = value = ""
}
tag == "content" { value = attribute("default") }
tag == "/parameter" { end() }
