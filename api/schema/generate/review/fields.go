package review

import (
	"fmt"
	"slices"
	"strings"
)

// Fields checks that the text of kubernetes.rules has no field `disabled` that the newest release turns on: Xebec would
// drop it silently. gates has the gates that Kubernetes' types name for a "package.Type field".
func Fields(text string, gates map[string][]string, newest Release) []Finding {
	isOff := func(gate string) bool { return !newest.Gates[gate].IsOn }

	var findings []Finding
	for _, field := range disabledFields(text) {
		if len(gates[field]) > 0 && !slices.ContainsFunc(gates[field], isOff) {
			message := fmt.Sprintf("%s is on in Kubernetes 1.%d: replace disabled by gate=%s", field, newest.Minor, gates[field][0])
			findings = append(findings, Finding{File: RulesFile, Message: message, Subject: "disabled " + field})
		}
	}
	return findings
}

// disabledFields returns each combination of package, type and field that a line with `disabled` stands for.
func disabledFields(text string) []string {
	var packages, types, fields []string
	for _, line := range dataLines(text) {
		words := strings.Fields(strings.Trim(line, "[]"))
		switch {
		case strings.HasPrefix(line, "["):
			packages = words
		case !strings.HasPrefix(line, " "):
			types = nil
			for _, pkg := range packages {
				for name := range strings.SplitSeq(words[0], ",") {
					types = append(types, pkg+"."+name)
				}
			}
		case slices.Contains(words[1:], "disabled"):
			for _, owner := range types {
				for name := range strings.SplitSeq(words[0], ",") {
					fields = append(fields, owner+" "+name)
				}
			}
		}
	}
	return fields
}
