package issued

// CredentialPrefix is the name prefix of a command's node that authenticates with a temporary certificate from the CA.
// That certificate is not recorded, and the node is neither listed nor adopted.
const CredentialPrefix = "parley-ca-"
