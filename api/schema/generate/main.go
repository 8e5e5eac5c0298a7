// Command generate brings api/schema to the Kubernetes release that go.mod requires. `cargo xtask kubernetes-release` runs it
// (docs/next-kubernetes-release.md); the build does not.
//
// It merges the release's types into kubernetes.schema, whose format schema.go explains. The other files hold Xebec's
// decisions, and are never written: it compares them with the stock programs' answers, prints what is undecided, and then fails.
package main

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"strconv"
	"strings"

	"xebec.io/api/schema/generate/review"
	"xebec.io/api/schema/generate/stock"
)

const (
	// The checkout, from this module's directory.
	root       = "../../.."
	schemaFile = "api/schema/kubernetes.schema"
	groupsFile = "api/schema/generate/groups.go"
)

var (
	isCheck     = flag.Bool("check", false, "report an outdated schema, and do not write it")
	oldest      = flag.Int("oldest", 0, "minor of the oldest served release")
	newest      = flag.Int("newest", 0, "minor of the newest served release")
	etcd        = flag.String("etcd", "", "absolute path of etcd")
	apiserver   = flag.String("kube-apiserver", "", "absolute path of the newest release's API server")
	oldestSuite = flag.String("oldest-suite", "", "path of the oldest release's suite.test")
	newestSuite = flag.String("newest-suite", "", "path of the newest release's suite.test")
)

func main() {
	flag.Parse()
	if *oldest <= 0 || *oldest > *newest {
		fail("expected -oldest and -newest; run cargo xtask kubernetes-release")
	}
	if imported := importedMinor(); imported != *newest {
		fail("api/schema/generate/go.mod requires Kubernetes 1.%d, but the newest release is 1.%d", imported, *newest)
	}

	types := describeTypes()
	findings := append(updateSchema(types), unlistedGroups(types)...)

	releases, err := stock.Programs{Etcd: *etcd, APIServer: *apiserver}.Releases(*oldest, *newest)
	if err != nil {
		fail("%v", err)
	}
	for _, release := range releases {
		fmt.Printf("Kubernetes 1.%d: %d gates, %d resources\n", release.Minor, len(release.Gates), len(release.Resources))
	}

	findings = append(findings, review.Gates(read(review.GatesFile), releases)...)
	findings = append(findings, review.Resources(read(review.ResourcesFile), releases, types.deprecations)...)
	findings = append(findings, review.Fields(read(review.RulesFile), types.gates, releases[len(releases)-1])...)
	findings = append(findings, review.Specs(conformanceSpecs(*oldestSuite, *oldest), conformanceSpecs(*newestSuite, *newest))...)

	undecided := review.Undecided(findings, read(review.DecisionsFile))
	for _, finding := range undecided {
		fmt.Println(finding)
	}
	if len(undecided) > 0 {
		fail("%d to decide", len(undecided))
	}
}

func updateSchema(types *generator) []review.Finding {
	text := read(schemaFile)
	known := parseFacts(text)

	// An enumeration has the same values in all served releases, so a new one cannot simply be added.
	var findings []review.Finding
	for _, line := range known.merge(parseFacts(types.text()), *newest) {
		message := fmt.Sprintf("a line differs in Kubernetes 1.%d: write `%s` for all releases", *newest, line)
		findings = append(findings, review.Finding{File: schemaFile, Message: message, Subject: "unmerged " + line})
	}

	if known.String() == text {
		return findings
	}
	if *isCheck {
		return append(findings, review.Finding{File: schemaFile, Message: "it is out of date: run the command without --check"})
	}
	if err := os.WriteFile(filepath.Join(root, schemaFile), []byte(known.String()), 0o644); err != nil {
		fail("%v", err)
	}
	fmt.Println("wrote", schemaFile)
	return findings
}

var groupVersion = regexp.MustCompile(`^k8s\.io/api/(\w+)/(v\d\w*)$`)

// unlistedGroups finds the group versions of k8s.io/api whose types were not visited.
func unlistedGroups(types *generator) []review.Finding {
	var findings []review.Finding
	for path := range strings.FieldsSeq(output("go", "list", "-e", "-find", "k8s.io/api/...")) {
		if match := groupVersion.FindStringSubmatch(path); match != nil && types.pkgs[match[1]+"."+match[2]] == "" {
			findings = append(findings, review.Finding{File: groupsFile, Message: "add " + path})
		}
	}
	return findings
}

func conformanceSpecs(suite string, minor int) []string {
	specs := review.ConformanceSpecs(output(suite, "--list-tests"))
	if len(specs) == 0 {
		fail("%s lists no conformance spec", suite)
	}
	fmt.Printf("Kubernetes 1.%d: %d conformance specs\n", minor, len(specs))
	return specs
}

// importedMinor is Y of the imported k8s.io/api v0.Y.Z.
func importedMinor() int {
	if build, found := debug.ReadBuildInfo(); found {
		for _, module := range build.Deps {
			if module.Path == "k8s.io/api" {
				if minor, err := strconv.Atoi(strings.Split(module.Version, ".")[1]); err == nil {
					return minor
				}
			}
		}
	}
	fail("the build does not name the version of k8s.io/api")
	return 0
}

// read returns a file of the checkout.
func read(path string) string {
	text, err := os.ReadFile(filepath.Join(root, path))
	if err != nil {
		fail("%v", err)
	}
	return string(text)
}

func output(program string, args ...string) string {
	command := exec.Command(program, args...)
	command.Stderr = os.Stderr
	text, err := command.Output()
	if err != nil {
		fail("%s: %v", command, err)
	}
	return string(text)
}

func fail(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "generate: "+format+"\n", args...)
	os.Exit(1)
}
