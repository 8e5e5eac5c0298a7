package review

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// Gate is a feature gate in one release of Kubernetes. A gate that the release does not have yet is off.
type Gate struct {
	IsOn     bool
	IsStable bool
}

// The two names that switch all gates of a stage. Neither is a feature.
var stageSwitches = []string{"AllAlpha", "AllBeta"}

// Gates checks the text of kubernetes.gates.
func Gates(text string, releases []Release) []Finding {
	lines := map[string][]string{}
	for _, line := range dataLines(text) {
		words := strings.Fields(line)
		lines[words[0]] = words[1:]
	}

	newest := releases[len(releases)-1]
	var findings []Finding
	for _, name := range slices.Sorted(maps.Keys(newest.Gates)) {
		if states, found := lines[name]; found {
			findings = append(findings, checkGate(name, states, releases)...)
		} else if !slices.Contains(stageSwitches, name) {
			message := fmt.Sprintf("%s has no line; unless it is implemented: %s", name, unimplemented(name, releases))
			findings = append(findings, Finding{File: GatesFile, Message: message})
		}
	}

	// No emulation knows a gate that Kubernetes has dropped. If it was on, its feature is now there without a gate.
	for _, name := range slices.Sorted(maps.Keys(lines)) {
		if _, isKnown := newest.Gates[name]; !isKnown && stateIn(lines[name], newest.Minor) == "missing" {
			message := fmt.Sprintf("%s is no longer a gate in Kubernetes 1.%d: implement it", name, newest.Minor)
			findings = append(findings, Finding{File: GatesFile, Message: message, Subject: "missing " + name})
		}
	}
	return findings
}

func checkGate(name string, states []string, releases []Release) []Finding {
	var undecided, notMissing, early, stable []int
	for _, release := range releases {
		upstream := release.Gates[name]
		switch state := stateIn(states, release.Minor); {
		case upstream.IsOn && state == "off":
			undecided = append(undecided, release.Minor)
		case upstream.IsOn && upstream.IsStable && state == "missing":
			stable = append(stable, release.Minor)
		case !upstream.IsOn && state == "missing":
			notMissing = append(notMissing, release.Minor)
		case !upstream.IsOn && (state == "on" || state == "optional"):
			early = append(early, release.Minor)
		}
	}

	var findings []Finding
	add := func(minors []int, upstream, remedy, subject string) {
		if len(minors) > 0 {
			message := fmt.Sprintf("%s is %s in Kubernetes %s: %s", name, upstream, versions(minors), remedy)
			findings = append(findings, Finding{File: GatesFile, Message: message, Subject: subject})
		}
	}
	add(undecided, "on", "make it on, optional, internal or missing", "")
	add(notMissing, "off", "make it off, not missing", "")
	add(early, "off", "make it off", "early "+name)
	add(stable, "stable", "implement it", "missing "+name)
	return findings
}

// stateIn reads a line's states: "off", "36:missing", "37:on".
func stateIn(states []string, minor int) string {
	current := "off"
	for _, word := range states {
		prefix, state, isLater := strings.Cut(word, ":")
		if !isLater {
			current = word
		} else if since, err := strconv.Atoi(prefix); err == nil && since <= minor {
			current = state
		}
	}
	return current
}

// unimplemented is the line of a gate that Xebec lacks.
func unimplemented(name string, releases []Release) string {
	line := name
	previous := ""
	for index, release := range releases {
		state := "off"
		if release.Gates[name].IsOn {
			state = "missing"
		}

		if index == 0 {
			line += " " + state
		} else if state != previous {
			line += fmt.Sprintf(" %d:%s", release.Minor, state)
		}
		previous = state
	}
	return line
}
