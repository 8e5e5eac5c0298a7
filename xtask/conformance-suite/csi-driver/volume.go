package main

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const volumesDir = "/volumes"

// The files in a volume's directory. They are all of its state, so the driver may restart.
const (
	imageFile = "image"
	// The node that it is attached to.
	nodeFile = "node"
	// The loop device, while it is attached.
	deviceFile = "device"
	// The staging path, while it is staged.
	stagedFile = "staged"
	// One file for each target path.
	publishedPrefix = "published-"
)

// volume is a volume's ID.
type volume string

func (v volume) path(file string) string {
	return filepath.Join(volumesDir, string(v), file)
}

// read returns "" if the file is missing.
func (v volume) read(file string) string {
	content, err := os.ReadFile(v.path(file))
	if !os.IsNotExist(err) {
		check(err)
	}
	return string(content)
}

func (v volume) write(file, content string) error {
	return os.WriteFile(v.path(file), []byte(content), 0o644)
}

func (v volume) isPublished() bool {
	return len(must(filepath.Glob(v.path(publishedPrefix+"*")))) > 0
}

func publishedFile(target string) string {
	return fmt.Sprintf("%s%x", publishedPrefix, sha256.Sum256([]byte(target)))
}

// violation records a call that came out of order, which a retry would otherwise hide, and returns its error.
func (v volume) violation(what string) error {
	file := must(os.OpenFile(filepath.Join(volumesDir, "violations"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644))
	must(fmt.Fprintf(file, "%s: %s\n", v, what))
	check(file.Close())
	return status.Error(codes.FailedPrecondition, what)
}

func output(program string, args ...string) (string, error) {
	printed, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		return "", status.Errorf(codes.Internal, "%s %v: %v: %s", program, args, err, printed)
	}
	return strings.TrimSpace(string(printed)), nil
}

func run(program string, args ...string) error {
	_, err := output(program, args...)
	return err
}
