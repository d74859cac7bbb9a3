"""What a user asks for: the source, the selection and the policy, and their record in the job's history."""
